//! `POST /v1/command`: executes a Redis command, a pipeline or a transaction, given as JSON.

use hyper::StatusCode;
use hyper::header::{IF_MATCH, IF_NONE_MATCH};

use crate::api::embed::Error;
use crate::api::http::body::{check_json_content_type, read_body};
use crate::api::http::connection_commands::{check_stateless, is_precondition, may_block};
use crate::api::http::idempotency::{EVENTUAL_UNSUPPORTED, IdempotencyKey};
use crate::api::http::limits::HTTP_BODY_CHUNK_BYTES;
use crate::api::http::query::RequestOptions;
use crate::api::http::replies::{Replies, write_outcome};
use crate::api::http::response::{HttpError, HttpResult};
use crate::api::http::session::HttpSession;
use crate::command::custom::may_return_any_error;
use crate::command::{Spec, by_name, check_single_command_once, check_supports_once, resolve};
use crate::net::resp::{self, Args};
use crate::server::inprocess::{CommandList, is_plain};

use super::ApiRequest;
use super::command_body::{Commands, parse_body};

/// The number of commands in the first batch of [`run_pipeline`], and also the factor by which the batches grow.
const FIRST_BATCH_COMMANDS: usize = 8;

/// Checks that the commands can run with `ONCE`, and returns their first key. The check must precede `MULTI`: an `EXEC`
/// among them would run those before it without a receipt.
fn check_once(commands: &Commands) -> Result<Option<&[u8]>, resp::Error> {
    let mut first_key = None;
    for args in commands.list.iter() {
        let spec = resolve(args)?;
        check_supports_once(spec)?;
        if !commands.is_list {
            check_single_command_once(spec, args)?;
        }
        spec.for_each_key(args, |index| {
            first_key.get_or_insert(args.get(index));
        });
    }
    Ok(first_key)
}

/// Whether this is a write that returns data and leaves it in place, so that a list can repeat a large reply. The core
/// paces only reads by the size of their replies.
fn may_multiply_replies(spec: &Spec, args: Args<'_>) -> bool {
    spec.writes()
        && match spec.name {
            "set" => (3..args.len()).any(|index| args.is(index, "get")),
            "getex" | "hgetex" | "lmove" | "rpoplpush" | "sort" | "georadius"
            | "georadiusbymember" | "xreadgroup" | "xclaim" | "xautoclaim" => true,
            _ => may_return_any_error(spec.id),
        }
}

/// Executes the request body. A JSON array is one command. An array of arrays is a pipeline, or a transaction with
/// `?atomic=true`.
pub async fn execute_commands(request: ApiRequest<'_>) -> HttpResult {
    let mut query = request.query;
    let options = RequestOptions::take_from(&mut query)?;
    let is_atomic = query.take_flag("atomic")?;
    let idempotency_key = IdempotencyKey::from_headers(&request.parts.headers)?;
    query.reject_unknown_parameters()?;
    check_json_content_type(&request.parts.headers)?;
    if [IF_MATCH, IF_NONE_MATCH]
        .iter()
        .any(|name| request.parts.headers.contains_key(name))
    {
        let text = "If-Match and If-None-Match apply only to /v1/keys/KEY: use WATCH or a script";
        return Err(HttpError::bad_request(text));
    }
    let session = HttpSession::open(request.state, request.identity, options).await?;
    let body = read_body(request.body, &request.state.body_budget).await?;
    let commands = parse_body(&body)?;
    let reservation = body.into_reservation();
    let is_atomic_list = is_atomic && commands.is_list;
    let are_plain = (commands.list.iter()).all(|args| {
        resolve(args).is_ok_and(|spec| is_plain(spec, args) && !may_multiply_replies(spec, args))
    });
    if !are_plain {
        check_stateless(&commands.list, options, is_atomic_list)?;
    }
    let receipt = match &idempotency_key {
        Some(_) if commands.is_list && !is_atomic => {
            let text = "a list of commands needs ?atomic to have an Idempotency-Key";
            return Err(HttpError::bad_request(text));
        }
        Some(_) if session.is_eventual().await? => {
            return Err(HttpError::bad_request(EVENTUAL_UNSUPPORTED));
        }
        Some(header) => {
            let refused = |error: resp::Error| HttpError::from_result(error.0.into_owned());
            Some(session.receipt_key(header, check_once(&commands).map_err(refused)?))
        }
        None => None,
    };
    let is_transaction = is_atomic_list || receipt.is_some();
    let Commands { list, is_list } = commands;
    let is_long = !is_transaction && !are_plain && list.iter().any(may_block);
    let _permit = (is_long.then(|| request.state.admit_long_request())).transpose()?;
    let mut replies = Replies::new(request.state);
    // A single command with a receipt is a transaction too, so that the user's ACL does not apply to the receipt.
    if is_transaction {
        session.queue_user_transaction(&list).await?;
    }
    if !is_list {
        let command = list.get(0);
        let written = if is_transaction {
            (replies.append_exec(session.exec(receipt.as_deref()), false)).await?
        } else {
            let call = session.execute(&Vec::from_iter(command.iter_from(0)));
            replies.append_result(call).await
        };
        if let Err(error) = written {
            return replies.into_error_response(command_error(&session, command, error).await);
        }
    } else if is_transaction {
        (replies.append_exec(session.exec(receipt.as_deref()), true)).await??;
    } else {
        replies.text.bytes.push(b'[');
        if are_plain {
            let count = list.len();
            replies
                .append_call(session.execute_plain(list), count)
                .await;
        } else {
            run_pipeline(&session, &list, &mut replies).await;
        }
        replies.text.bytes.pop();
        replies.text.bytes.push(b']');
    }
    drop(reservation);
    replies.into_response()
}

/// The response to a failed command. Status 401 would make the client repeat a script that has returned `NOAUTH`.
async fn command_error(session: &HttpSession<'_>, command: Args<'_>, error: Error) -> HttpError {
    let response = HttpError::from(error.clone());
    let may_be_from_script = by_name(command.get(0))
        .is_some_and(|spec| spec.name == "with" || may_return_any_error(spec.id));
    if response.status == StatusCode::UNAUTHORIZED
        && may_be_from_script
        && session.check_authenticated().await.is_ok()
    {
        return HttpError::bad_request(error.text());
    }
    response
}

/// Executes commands in order, until one fails that the rest relies on. Appends each outcome and a comma.
async fn run_pipeline(session: &HttpSession<'_>, commands: &CommandList, replies: &mut Replies) {
    let commands = Vec::from_iter(commands.iter());
    let (mut remaining, mut batch_len) = (&commands[..], FIRST_BATCH_COMMANDS);
    while !remaining.is_empty() {
        let batch = &remaining[..batch_len.min(remaining.len())];
        let precondition = batch.iter().position(|command| is_precondition(*command));
        let batch = precondition.map_or(batch, |last| &batch[..=last]);
        remaining = &remaining[batch.len()..];
        let before = replies.reserved_bytes();
        let calls = session.execute_all(batch.iter().copied());
        if !replies.append_calls(calls).await && precondition.is_some() {
            break;
        }
        // Grow the batch while replies are small.
        batch_len = match replies.reserved_bytes() - before < HTTP_BODY_CHUNK_BYTES {
            true => batch_len.max(batch.len() * FIRST_BATCH_COMMANDS),
            false => 1,
        };
    }
    let skipped = "ERR not executed: a preceding command has failed to set up the session";
    for _ in remaining {
        write_outcome(&mut replies.text, Err(Error::Command(skipped.into())));
        replies.text.bytes.push(b',');
    }
}
