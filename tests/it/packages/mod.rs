//! Packaging: the Debian package, container image, Kubernetes manifest, Grafana dashboard and Prometheus alerting
//! rules.

mod alerts;
mod installs;
mod kubernetes;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::api::http;
use crate::clients::run_program;
use crate::kit::{program, skip};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Packages the binary under test. Returns the package's path and its temporary directory.
fn build_package() -> (String, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let (binary, to) = (program().display(), folder.path().display());
    let args = ["--binary", &binary.to_string(), "--to", &to.to_string()].map(String::from);
    let output = run_program(&root().join("scripts/package"), &args, None);
    let path = output
        .lines()
        .last()
        .expect("the package's path")
        .to_string();
    (path, folder)
}

#[test]
fn the_server_passes_the_training_load_of_the_optimized_build() {
    if !can_create_namespaces() {
        return;
    }
    // The script chooses its own ports, which other tests may have reserved.
    let train = "ip link set lo up && exec \"$0\" --train \"$1\" --percent 1";
    let paths =
        [&root().join("scripts/optimize"), program()].map(|path| path.display().to_string());
    let isolated = [
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
        "sh",
        "-c",
        train,
    ]
    .map(String::from);
    run_program(
        Path::new("unshare"),
        &[&isolated[..], &paths].concat(),
        None,
    );
}

/// Whether this process can create the namespaces and mounts that isolate an installation. If not, reports the test as
/// skipped. Being root is not enough in a chroot or a container.
fn can_create_namespaces() -> bool {
    let temp_dir = tempfile::tempdir().unwrap();
    let mounts = "mount -t tmpfs tmpfs \"$0\" && cd \"$0\" && mkdir upper work root && \
                  mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root";
    let mut probe = Command::new("unshare");
    probe.args(["--mount", "--net", "--pid", "--fork", "sh", "-c", mounts]);
    let output = probe.arg(temp_dir.path()).output().expect("unshare runs");
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        skip(&format!("cannot isolate the installation: {error}"));
    }
    output.status.success()
}

#[test]
fn the_debian_package_installs_and_its_systemd_unit_starts_a_working_server() {
    if !can_create_namespaces() {
        return;
    }
    let (package, _folder) = build_package();
    let temp_dir = tempfile::tempdir().unwrap();
    let scripts = root().join("tests/it/packages");
    let path = |path: PathBuf| path.display().to_string();
    let args = [
        "--mount".to_string(),
        "--net".into(),
        "--pid".into(),
        "--fork".into(),
        "--kill-child".into(),
        "sh".into(),
        path(scripts.join("install.sh")),
        package,
        path(temp_dir.path().to_path_buf()),
        path(scripts.join("unit.py")),
    ];
    run_program(Path::new("unshare"), &args, None);
}

#[test]
#[ignore = "for --long: it needs buildah"]
fn the_container_image_runs_unprivileged() {
    let (package, _folder) = build_package();
    let script = root().join("tests/it/packages/image.sh");
    let args = [script, root().join("scripts/image"), package.into()];
    let args = args.map(|path| path.display().to_string());
    let output = run_program(Path::new("bash"), &args, None);
    assert!(output.ends_with("user 999 serves\n"), "{output}");
}

#[test]
fn every_dashboard_metric_is_exported() {
    let (_server, client) = http::start_http_server(&[]);
    let metrics = client.request("GET /metrics").text();
    let exported: BTreeSet<&str> = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
        .collect();
    let dashboard = std::fs::read_to_string(root().join("packaging/grafana.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels
        .iter()
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let mut checked = 0;
    for target in targets {
        let expression = target["expr"].as_str().unwrap();
        let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        for word in words.filter(|word| word.starts_with("redis_") || word.starts_with("quorate_"))
        {
            let name = word.strip_suffix("_bucket").unwrap_or(word);
            assert!(exported.contains(name), "{name} in {expression}");
            checked += 1;
        }
    }
    assert!(checked > 15);
}
