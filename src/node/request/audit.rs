//! Logs who asks for a change of users, settings or members. The line is written by the node that the client is
//! connected to, once the request has passed that node's checks.

use std::fmt::Write;

use crate::base::escape;
use crate::client::{Client, Request};
use crate::command::redact_rule;
use crate::command::secret::redacted_arg;

/// What a line shows of a command.
const ARGUMENTS_MAX: usize = 64;
const ARGUMENT_CHARS_MAX: usize = 256;

pub(super) fn log_change(client: &Client, request: Request<'_>) {
    let (name, args) = (request.spec.name, request.args);
    let mut line = name.to_uppercase().replace('|', " ");
    let arguments = name.split('|').count()..args.len();
    for index in arguments.clone().take(ARGUMENTS_MAX) {
        let text = match name {
            "acl|setuser" => redact_rule(args.get(index)),
            "config|set" => String::from_utf8_lossy(redacted_arg(b"config", args, index)).into(),
            _ => String::from_utf8_lossy(args.get(index)).into(),
        };
        let text = match text.char_indices().nth(ARGUMENT_CHARS_MAX) {
            Some((end, _)) => format!("{}...", &text[..end]),
            None => text,
        };
        let _ = write!(
            line,
            " {}",
            if text.is_empty() {
                "\"\"".into()
            } else {
                escape::field(&text)
            }
        );
    }
    if let more @ 1.. = arguments.len().saturating_sub(ARGUMENTS_MAX) {
        let _ = write!(line, " ... ({more} more arguments)");
    }
    let session = &client.session;
    match session.login.name().map(String::from_utf8_lossy) {
        Some(user) => tracing::info!(
            "user {} at {} requests {line}",
            escape::field(&user),
            session.peer_address()
        ),
        None => tracing::info!("the application requests {line}"),
    }
}
