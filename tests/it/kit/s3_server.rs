//! A real S3 server, SeaweedFS, with the bucket `bucket`. It checks signatures.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::{Cluster, TcpProxy, eventually, free_port};

const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test", "secretKey": "test-secret"}]}]}"#;

pub struct S3Server {
    process: Child,
    port: u16,
    proxy: TcpProxy,
    prepare: Box<dyn Fn(&mut Command)>,
    _directory: TempDir,
}

impl S3Server {
    /// Starts the server in the namespace of `cluster`, and adds its address and keys to that one's environment.
    pub fn start(cluster: &mut Cluster) -> Option<S3Server> {
        let program =
            Path::new(env!("CARGO_MANIFEST_DIR")).join(".cache/servers/seaweedfs/bin/weed");
        if !program.exists() {
            super::skip("SeaweedFS is not installed; scripts/install needs micromamba for it");
            return None;
        }
        let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
        std::fs::write(directory.path().join("s3.json"), IDENTITIES).unwrap();
        // Each service also listens 10000 above its port, as a node does.
        let line = format!(
            "-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
             -master.port={} -volume.port={} -filer.port={} -filer.localSocket=filer.sock -volume.max=30 -s3 \
             -s3.port={port} -s3.port.iceberg=0 -s3.localSocket=s3.sock -s3.config=s3.json",
            free_port(),
            free_port(),
            free_port(),
        );
        let mut command = Command::new(program);
        command
            .args(line.split_whitespace())
            .current_dir(&directory)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        cluster.set_namespace(0, &mut command);
        // SAFETY: the hook only calls prctl, which is allowed between fork and exec.
        unsafe {
            command.pre_exec(|| {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
                Ok(())
            })
        };
        let proxy = TcpProxy::to_port(cluster, 0, port);
        cluster.set_environment(&[
            ("AWS_ENDPOINT_URL", &format!("http://{}", proxy.address())),
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test-secret"),
            ("NO_PROXY", "127.0.0.1"),
        ]);
        let prepare = Box::new(cluster.command_hook(0));
        let server = S3Server {
            process: command.spawn().unwrap(),
            port,
            proxy,
            prepare,
            _directory: directory,
        };
        eventually("the bucket", || server.request("PUT", "").is_some());
        Some(server)
    }

    /// Sends a signed request for the bucket. Returns the body if it succeeds.
    pub fn request(&self, method: &str, path: &str) -> Option<String> {
        let mut curl = Command::new("curl");
        curl.args(
            "-sf -m 30 --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 -u test:test-secret -X"
                .split(' '),
        )
        .arg(method);
        (self.prepare)(curl.arg(format!("http://127.0.0.1:{}/bucket{path}", self.port)));
        let exit = curl.output().unwrap();
        exit.status
            .success()
            .then(|| String::from_utf8(exit.stdout).unwrap())
    }

    pub fn set_reachable(&self, is_reachable: bool) {
        self.proxy.set_refusing(!is_reachable);
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
