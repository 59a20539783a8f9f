//! The arguments of `HELLO`, and its reply.

use crate::base::compat::{MODULE_VERSION, MODULES, REDIS_VERSION};
use crate::net::resp::{Args, Error, Protocol, Reply, parse_int};

use super::Session;

pub const INVALID_NAME: Error =
    Error::from_static("ERR Client names cannot contain spaces, newlines or special characters.");

/// Whether `name` has only printable ASCII characters other than space.
pub fn is_valid_name(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// What `HELLO` says about the node.
#[derive(Debug, Clone, Copy, Default)]
pub struct NodeIdentity {
    pub is_cluster: bool,
    pub is_replica: bool,
    /// Whether the cluster version has JSON documents and Bloom filters.
    pub has_modules: bool,
}

pub struct HelloArgs<'a> {
    protocol: Protocol,
    /// User name and password.
    pub login: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

impl<'a> HelloArgs<'a> {
    /// Parses `[version [AUTH user password] [SETNAME name]]`. The protocol defaults to `current`.
    pub fn parse(args: Args<'a>, current: Protocol) -> Result<HelloArgs<'a>, Error> {
        let protocol = match args.try_get(1).map(parse_int) {
            None => current,
            Some(Some(2)) => Protocol::Resp2,
            Some(Some(3)) => Protocol::Resp3,
            Some(Some(_)) => {
                return Err(Error::from_static("NOPROTO unsupported protocol version"));
            }
            Some(None) => {
                let text = "ERR Protocol version is not an integer or out of range";
                return Err(Error::from_static(text));
            }
        };
        let mut parsed = HelloArgs {
            protocol,
            login: None,
            name: None,
        };
        let mut index = 2;
        while index < args.len() {
            if args.is(index, "auth") && index + 2 < args.len() {
                parsed.login = Some((args.get(index + 1), args.get(index + 2)));
                index += 3;
            } else if args.is(index, "setname") && index + 1 < args.len() {
                parsed.name = Some(args.get(index + 1)).filter(|name| is_valid_name(name));
                parsed.name.ok_or(INVALID_NAME)?;
                index += 2;
            } else {
                let option = String::from_utf8_lossy(args.get(index)).into_owned();
                return Err(Error::new(format!(
                    "ERR Syntax error in HELLO option '{option}'"
                )));
            }
        }
        Ok(parsed)
    }

    /// Applies the name and the protocol to an authenticated session, and returns the reply.
    pub fn apply(&self, session: &mut Session, node: NodeIdentity) -> Reply<'static> {
        if let Some(name) = self.name {
            session.rename(name);
        }
        session.protocol = self.protocol;
        let text = |text: &'static str| Reply::bulk(text.as_bytes());
        Reply::Map(vec![
            text("server"),
            text("redis"),
            text("version"),
            text(REDIS_VERSION),
            text("proto"),
            Reply::Int(if self.protocol == Protocol::Resp3 {
                3
            } else {
                2
            }),
            text("id"),
            Reply::Int(session.id as i64),
            text("mode"),
            text(crate::base::metrics::redis_mode(node.is_cluster)),
            text("role"),
            text(if node.is_replica { "replica" } else { "master" }),
            text("modules"),
            module_list(node),
        ])
    }
}

/// The reply of `MODULE LIST`: the modules of Redis whose types are built in here.
pub fn module_list(node: NodeIdentity) -> Reply<'static> {
    let text = |text: &'static str| Reply::bulk(text.as_bytes());
    let describe = |name| {
        let fields = [
            ("name", text(name)),
            ("ver", Reply::Int(MODULE_VERSION.into())),
            ("path", text("")),
            ("args", Reply::Array(Vec::new())),
        ];
        Reply::Map(
            fields
                .into_iter()
                .flat_map(|(name, value)| [text(name), value])
                .collect(),
        )
    };
    Reply::Array(
        MODULES
            .into_iter()
            .filter(|_| node.has_modules)
            .map(describe)
            .collect(),
    )
}
