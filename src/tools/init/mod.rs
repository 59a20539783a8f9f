//! `quorate init`: writes a folder for each node of a cluster, with its configuration, secrets and certificates.
//!
//! ```text
//! cluster/shared.conf   the settings and secrets of all nodes; `--join` copies it into later nodes' files
//! cluster/names         the further names that every certificate has, if any
//! cluster/password      for clients
//! cluster/tls/          the directory of `quorate cert`, with the CA's key
//! cluster/node-HOST/    quorate.conf, and tls/ with the CA's certificate and the node's two files
//! ```
//!
//! New files are written to a staging folder, parsed as the server would, and only then moved into place. So a failed
//! run leaves no folder behind, and can be repeated.

mod instructions;
mod nodes;
mod settings;

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use clap::{Arg, Command};

use crate::base::address::NodeAddress;
use crate::base::config::{Config, Startup};
use crate::storage::log::directory;

use super::arguments::Arguments;
use super::cert::authority::{
    Authority, CA_NAME, DAYS_DEFAULT, Subject, check_host, path_error, paths_of, write_file,
};
use super::options::{flag, option};
use super::outcome::Failure;
use super::output::{errln, outln};
use super::{EntryPoint, Tool};

use instructions::Instructions;
use nodes::Node;
use settings::Purpose;

pub const TOOL: Tool = Tool {
    name: "init",
    summary: "Write the configuration, secrets and certificates of a cluster",
    details: "\
Writes a folder for each node, with a password, TLS and safe settings, and prints what to copy and run.
With --join, it adds folders for further nodes. It starts nothing, and replaces no node's folder.",
    define_arguments,
    run: EntryPoint::Parsed(run),
};

const SHARED_FILE: &str = "shared.conf";
const NAMES_FILE: &str = "names";
const STAGING_PREFIX: &str = ".init-";

fn define_arguments(command: Command) -> Command {
    let address = Arg::new("ADDRESS").num_args(1..).required(true);
    let purpose = option(
        "--for",
        "PURPOSE",
        "What the cluster is for [default: database]",
    );
    command
        .arg(address.help("A node's IP address or host name, with an optional :PORT"))
        .arg(purpose.value_parser(Purpose::ALL.map(Purpose::name)))
        .arg(option(
            "--dir",
            "DIRECTORY",
            "Where the folders are [default: cluster]",
        ))
        .arg(option(
            "--join",
            "MEMBER",
            "Add the nodes to the cluster in --dir, through this member; may be repeated",
        ))
        .arg(option(
            "--name",
            "HOST",
            "A further name in each certificate, such as a load balancer's; may be repeated",
        ))
        .arg(option(
            "--set",
            "LINE",
            "A further line of configuration, such as 'maxmemory 8gb'; may be repeated",
        ))
        .arg(flag("--package", "Use the paths of the Debian package"))
}

/// What a run writes.
struct Plan<'a> {
    directory: &'a Path,
    nodes: Vec<Node>,
    /// Empty for a new cluster.
    members: Vec<NodeAddress>,
    /// The further names in each certificate.
    names: Vec<String>,
    /// The configuration that follows each node's own.
    shared: String,
    is_package: bool,
}

fn run(arguments: &Arguments) -> Result<(), Failure> {
    let plan = Plan::new(arguments)?;
    let has_existed = plan.directory.exists();
    let config = plan.write().inspect_err(|_| {
        if !has_existed {
            let _ = fs::remove_dir(plan.directory);
        }
    })?;
    config
        .notices()
        .iter()
        .for_each(|notice| errln!("warning: {notice}"));
    let instructions = Instructions {
        directory: plan.directory,
        nodes: &plan.nodes,
        members: &plan.members,
        is_package: plan.is_package,
        needs_client_certificate: config.client_tls().auth_clients == "yes",
        lacks_backups: arguments.value("--for") != Some(Purpose::Cache.name())
            && config.backup_plan().is_none()
            && config.archive_plan().is_none(),
    };
    outln!("{}", instructions.text());
    Ok(())
}

impl<'a> Plan<'a> {
    fn new(arguments: &'a Arguments) -> Result<Self, String> {
        let directory = Path::new(arguments.value("--dir").unwrap_or("cluster"));
        if directory.as_os_str().is_empty() {
            return Err("--dir is empty".into());
        }
        let members = nodes::parse_addresses(arguments.values("--join"))?;
        let addresses = nodes::parse_addresses(arguments.positional.iter().map(String::as_str))?;
        let nodes = nodes::plan(addresses, &members)?;
        let is_package = arguments.has("--package");
        let shares_machine = |node: &&Node| {
            nodes
                .iter()
                .filter(|other| node.shares_machine_with(&other.address))
                .count()
                > 1
        };
        if let Some(node) = nodes.iter().find(shares_machine).filter(|_| is_package) {
            return Err(format!(
                "the package runs one node on a machine, and {} has several",
                node.address.host
            ));
        }
        let (shared, saved_names) = match (members.is_empty(), arguments.value("--for")) {
            (true, name) => {
                check_is_empty(directory)?;
                let purpose = Purpose::ALL
                    .into_iter()
                    .find(|one| Some(one.name()) == name);
                (
                    settings::shared(purpose.unwrap_or(Purpose::Database)),
                    String::new(),
                )
            }
            (false, None) => read_cluster(directory, &nodes)?,
            (false, Some(_)) => {
                return Err(format!(
                    "--join takes the settings from {SHARED_FILE}, so leave out --for"
                ));
            }
        };
        let given = arguments.values("--name").flat_map(|list| list.split(','));
        let names = saved_names.split_whitespace().chain(given);
        let names = Vec::from_iter(names.map(|name| name.trim_matches(['[', ']']).to_string()));
        names.iter().try_for_each(|name| check_host(name))?;
        let shared = shared + &settings::overrides(&Vec::from_iter(arguments.values("--set")));
        Ok(Plan {
            directory,
            nodes,
            members,
            names,
            shared,
            is_package,
        })
    }

    /// Returns the configuration of one of the nodes.
    fn write(&self) -> Result<Config, String> {
        create_private_folder(self.directory)?;
        let describe = |error| path_error(self.directory, error);
        let lock = File::open(self.directory).map_err(describe)?;
        lock.lock().map_err(describe)?;
        // What an interrupted run has left.
        for path in directory::contents(self.directory)
            .map_err(describe)?
            .iter()
            .filter(|path| is_staging(path))
        {
            directory::remove(path).map_err(describe)?;
        }
        let staging = tempfile::Builder::new()
            .prefix(STAGING_PREFIX)
            .tempdir_in(self.directory)
            .map_err(describe)?;
        let mut configs = self
            .nodes
            .iter()
            .map(|node| self.write_config(node, staging.path()))
            .collect::<Result<Vec<_>, _>>()?;
        let config = configs.swap_remove(0);
        let mut written = Vec::new();
        let tls = if self.members.is_empty() {
            check_new_cluster(&config)?;
            written = self.write_cluster_files(&config, staging.path())?;
            staging.path().join("tls")
        } else {
            self.directory.join("tls")
        };
        let authority = Authority::load_or_create(&tls)?;
        for node in &self.nodes {
            let (name, folder) = (&node.address.host, staging.path().join(node.folder()));
            let hosts = [std::slice::from_ref(name), &self.names].concat();
            authority.issue(Subject { name, hosts }, DAYS_DEFAULT)?;
            copy_certificates(name, &tls, &folder.join("tls"))?;
            written.push(node.folder());
        }
        for name in written {
            fs::rename(staging.path().join(&name), self.directory.join(name)).map_err(describe)?;
        }
        directory::sync(self.directory).map_err(describe)?;
        Ok(config)
    }

    fn write_config(&self, node: &Node, staging: &Path) -> Result<Config, String> {
        let folder = staging.join(node.folder());
        create_private_folder(&folder)?;
        let own = settings::own(node, &self.nodes, &self.members, self.is_package);
        let path = folder.join("quorate.conf");
        write_file(&path, &format!("{own}{}\n", self.shared.trim_end()), 0o600)?;
        parse_config(&path)
    }

    /// Writes the files that stay on this machine. Returns their names, the CA's directory first: moving that fails if
    /// a concurrent run has moved its own.
    fn write_cluster_files(&self, config: &Config, staging: &Path) -> Result<Vec<String>, String> {
        let password = config
            .password()
            .ok_or("the default user needs a password: leave requirepass set")?;
        let mut files = vec![
            (SHARED_FILE, self.shared.clone()),
            (
                "password",
                format!("{}\n", String::from_utf8_lossy(password)),
            ),
        ];
        if !self.names.is_empty() {
            files.push((NAMES_FILE, self.names.join("\n") + "\n"));
        }
        create_private_folder(&staging.join("tls"))?;
        let mut written = vec!["tls".to_string()];
        for (name, text) in files {
            write_file(&staging.join(name), &text, 0o600)?;
            written.push(name.into());
        }
        Ok(written)
    }
}

fn is_staging(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.to_string_lossy().starts_with(STAGING_PREFIX))
}

/// Refuses the settings with which a new cluster would have no data, or another password than its `password` file.
fn check_new_cluster(config: &Config) -> Result<(), String> {
    let sets_default_user = |line: &String| line.split_whitespace().next() == Some("default");
    if config.is_witness() {
        Err("--set would make every node a witness: add one afterwards, with --join".into())
    } else if config.acl_file().is_some() || config.user_lines().iter().any(sets_default_user) {
        Err("init sets the default user's password with requirepass: leave out aclfile and 'user default'".into())
    } else {
        Ok(())
    }
}

fn check_is_empty(directory: &Path) -> Result<(), String> {
    let contents = directory::contents(directory).map_err(|error| path_error(directory, error))?;
    if directory.join(SHARED_FILE).exists() {
        Err(path_error(
            directory,
            "holds a cluster already: add nodes with --join MEMBER, or name another --dir",
        ))
    } else if !contents.iter().all(|path| is_staging(path)) {
        Err(path_error(directory, "not empty: name another --dir"))
    } else {
        Ok(())
    }
}

/// Checks that `nodes` can be added to `directory`. Returns its shared settings and its further names.
fn read_cluster(directory: &Path, nodes: &[Node]) -> Result<(String, String), String> {
    let shared_path = directory.join(SHARED_FILE);
    let [ca, ca_key] = paths_of(&directory.join("tls"), CA_NAME);
    for path in [&shared_path, &ca, &ca_key] {
        fs::metadata(path).map_err(|error| {
            path_error(
                path,
                format!("{error}: --join needs the --dir that init wrote for this cluster"),
            )
        })?;
    }
    if let Some(folder) = nodes
        .iter()
        .map(|node| directory.join(node.folder()))
        .find(|one| one.exists())
    {
        return Err(path_error(
            &folder,
            "exists: move it away to write a new one",
        ));
    }
    let read = |path: &Path| fs::read_to_string(path).map_err(|error| path_error(path, error));
    let names_path = directory.join(NAMES_FILE);
    let names = names_path.exists().then(|| read(&names_path)).transpose()?;
    // An editor may have added a byte order mark, which is valid only at the start of a file.
    let without_mark = |text: &str| text.trim_start_matches('\u{feff}').to_string();
    Ok((
        without_mark(read(&shared_path)?.trim_end()) + "\n\n",
        without_mark(&names.unwrap_or_default()),
    ))
}

/// Parses a staged file. Its name and line numbers are left out of errors, since the user never sees it.
fn parse_config(path: &Path) -> Result<Config, String> {
    let path = std::path::absolute(path).map_err(|error| path_error(path, error))?;
    let path = path.to_string_lossy().into_owned();
    match Config::from_args_and_rename(std::slice::from_ref(&path), |_, _| Ok(())) {
        Ok(Startup::Run(config)) => Ok(config),
        Ok(_) => unreachable!("the only argument is a file"),
        Err(error) => {
            let text = error.to_string();
            let parts = text.split(&path).map(|part| {
                part.trim_start_matches(|c: char| c == ':' || c.is_ascii_digit())
                    .trim_start_matches(' ')
            });
            Err(format!(
                "the nodes would not start: {}",
                String::from_iter(parts)
            ))
        }
    }
}

fn copy_certificates(name: &str, from: &Path, to: &Path) -> Result<(), String> {
    create_private_folder(to)?;
    let files = |directory: &Path| {
        let ([ca, _], [certificate, key]) =
            (paths_of(directory, CA_NAME), paths_of(directory, name));
        [(ca, 0o644), (certificate, 0o644), (key, 0o600)]
    };
    for ((source, mode), (target, _)) in files(from).into_iter().zip(files(to)) {
        let text = fs::read_to_string(&source).map_err(|error| path_error(&source, error))?;
        write_file(&target, &text, mode)?;
    }
    Ok(())
}

fn create_private_folder(path: &Path) -> Result<(), String> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|error| path_error(path, error))
}
