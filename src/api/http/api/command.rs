//! `POST /v1/command`: executes a Redis command, a pipeline or a transaction, given as JSON.

use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::sync::SemaphorePermit;

use crate::api::embed::{Error, Reply};
use crate::api::http::body::{ResponseBody, check_json_content_type, read_body};
use crate::api::http::connection_commands::{Command, check_stateless, is_precondition};
use crate::api::http::idempotency::IdempotencyKey;
use crate::api::http::json;
use crate::api::http::limits::{
    HTTP_BODY_BYTES_MAX, HTTP_BODY_CHUNK_BYTES, HTTP_PIPELINE_COMMANDS_MAX,
};
use crate::api::http::query::RequestOptions;
use crate::api::http::response::{HttpError, HttpResult, ok_response};
use crate::api::http::session::{HttpSession, ResponsePops, TransactionCommand};
use crate::api::http::state::HttpState;
use crate::base::error::ErrorCode;
use crate::command::custom::may_return_any_error;
use crate::command::{Flags, by_name, check_single_command_once, check_supports_once, resolve};
use crate::net::resp::{self, OwnedArgs};

use super::ApiRequest;

/// The parsed request body.
enum Commands {
    One(Command),
    /// A pipeline or transaction, with one reply per command.
    Several(Vec<Command>),
}

impl Commands {
    fn as_slice(&self) -> &[Command] {
        match self {
            Commands::One(command) => std::slice::from_ref(command),
            Commands::Several(commands) => commands,
        }
    }

    /// The commands as the steps of a transaction.
    fn steps(&self) -> Vec<TransactionCommand<'_>> {
        let steps = self
            .as_slice()
            .iter()
            .map(|command| TransactionCommand::User(command.iter().map(|arg| &arg[..]).collect()));
        steps.collect()
    }

    /// Checks that the commands can run with `ONCE`, and returns their first key. The check must precede `MULTI`: an
    /// `EXEC` among them would run those before it without a receipt.
    fn check_once(&self) -> Result<Option<&[u8]>, resp::Error> {
        let mut first_key = None;
        for command in self.as_slice() {
            let args = OwnedArgs::new(command);
            let spec = resolve(args.args())?;
            check_supports_once(spec)?;
            if matches!(self, Commands::One(_)) {
                check_single_command_once(spec, args.args())?;
            }
            spec.for_each_key(args.args(), |index| {
                first_key.get_or_insert(&command[index][..]);
            });
        }
        Ok(first_key)
    }
}

/// A pipeline is executed in batches. This is the number of commands in the first batch, and also the factor by which
/// the batch size grows.
const FIRST_BATCH_COMMANDS: usize = 8;

/// Executes the request body. A JSON array is one command. An array of arrays is a pipeline, or a transaction with
/// `?atomic=true`.
pub async fn execute_commands(request: ApiRequest<'_>) -> HttpResult {
    let mut query = request.query;
    let options = RequestOptions::take_from(&mut query)?;
    let is_atomic = query.take_flag("atomic")?;
    let idempotency_key = IdempotencyKey::from_headers(&request.parts.headers)?;
    query.reject_unknown_parameters()?;
    check_json_content_type(&request.parts.headers)?;
    let session = HttpSession::open(request.state, request.identity, options).await?;
    let body = read_body(request.body, &request.state.body_budget).await?;
    let commands = parse_body(&body)?;
    drop(body);
    let is_atomic_list = is_atomic && matches!(commands, Commands::Several(_));
    check_stateless(commands.as_slice(), options, is_atomic_list)?;
    let receipt = match &idempotency_key {
        Some(_) if matches!(commands, Commands::Several(_)) && !is_atomic => {
            let text = "a list of commands needs ?atomic to have an Idempotency-Key";
            return Err(HttpError::bad_request(text));
        }
        Some(header) => {
            let refused = |error: resp::Error| HttpError::from_result(error.0.into_owned());
            Some(session.receipt_key(header, commands.check_once().map_err(refused)?))
        }
        None => None,
    };
    let _permit = execution_permit(request.state, commands.as_slice()).await;
    let pops = ResponsePops::default();
    let text = match &commands {
        Commands::One(command) => {
            let result = match &receipt {
                // As a transaction, so that the user's ACL applies to the command but not to the receipt.
                Some(receipt) => {
                    let steps = commands.steps();
                    match session
                        .execute_transaction(&steps, Some(receipt))
                        .await?
                        .pop()
                    {
                        Some(Reply::Error(text)) => Err(Error::from_result(text)),
                        reply => Ok(reply.unwrap_or(Reply::Nil)),
                    }
                }
                None => pops.await_reply(session.execute(command)).await,
            };
            let reply = match result {
                Ok(reply) => reply,
                Err(error) => return Err(command_error(&session, command, error).await),
            };
            json!({ "result": json::from_reply(reply) }).to_string()
        }
        Commands::Several(_) if is_atomic => {
            let replies = session
                .execute_transaction(&commands.steps(), receipt.as_deref())
                .await?;
            let replies = replies.into_iter().map(|reply| result_json(Ok(reply)));
            replies.collect::<Value>().to_string()
        }
        Commands::Several(commands) => run_pipeline(&session, commands, &pops).await,
    };
    drop(commands);
    reply_response(request.state, text, pops)
}

/// Waits until `commands` may run. Reply sizes are unknown in advance, so concurrency is limited to bound memory.
/// Blocking commands are exempt, because they could hold a permit forever.
pub async fn execution_permit<'s>(
    state: &'s HttpState,
    commands: &[Command],
) -> Option<SemaphorePermit<'s>> {
    let mut specs = commands.iter().filter_map(|words| by_name(words.first()?));
    let may_block = specs.any(|spec| {
        spec.flags.has(Flags::BLOCKING) || ["wait", "waitaof", "with"].contains(&spec.name)
    });
    match may_block {
        true => None,
        false => state.command_permits.acquire().await.ok(),
    }
}

/// The response with the JSON `text` of commands that have run.
///
/// # Errors
/// The memory budget for bodies is exhausted.
pub fn reply_response(state: &HttpState, text: String, pops: ResponsePops) -> HttpResult {
    let reservation = state.body_budget.reserve(text.len()).ok_or_else(|| {
        ErrorCode::Uncertain
            .with("the command ran, but its reply exceeds the free HTTP buffer memory")
    })?;
    let text = ResponseBody::with_reservation(text.into_bytes(), reservation)?;
    Ok(ok_response(
        "application/json",
        text.with_pops(pops.into_tickets()),
    ))
}

/// The response to a failed command. Status 401 would make the client repeat a script that has returned `NOAUTH`.
async fn command_error(session: &HttpSession<'_>, command: &Command, error: Error) -> HttpError {
    let response = HttpError::from(error.clone());
    let may_be_from_script = by_name(&command[0])
        .is_some_and(|spec| spec.name == "with" || may_return_any_error(spec.id));
    if response.status == StatusCode::UNAUTHORIZED
        && may_be_from_script
        && session.check_authenticated().await.is_ok()
    {
        return HttpError::bad_request(error.text());
    }
    response
}

/// Executes commands in order, until their replies reach the body size limit, or one fails that the rest relies on.
async fn run_pipeline(
    session: &HttpSession<'_>,
    commands: &[Command],
    pops: &ResponsePops,
) -> String {
    let (mut text, mut batch_len) = (String::new(), FIRST_BATCH_COMMANDS);
    let mut remaining = commands;
    let mut skipped = "ERR not executed: the replies to the preceding commands are too large";
    while !remaining.is_empty() && text.len() < HTTP_BODY_BYTES_MAX {
        let batch = &remaining[..batch_len.min(remaining.len())];
        let precondition = batch.iter().position(is_precondition);
        let batch = precondition.map_or(batch, |last| &batch[..=last]);
        remaining = &remaining[batch.len()..];
        let (before, replies) = (text.len(), session.execute_all(batch, pops).await);
        let has_failed = matches!(replies.last(), Some(Err(_) | Ok(Reply::Error(_))));
        for reply in replies {
            text += &format!(",{}", result_json(reply));
        }
        if precondition.is_some() && has_failed {
            skipped = "ERR not executed: a preceding command has failed to set up the session";
            break;
        }
        // Grow the batch while replies are small.
        batch_len = match text.len() - before < HTTP_BODY_CHUNK_BYTES {
            true => batch_len.max(batch.len() * FIRST_BATCH_COMMANDS),
            false => 1,
        };
    }
    for _ in remaining {
        text += &format!(",{}", HttpError::from_result(skipped.into()).json());
    }
    format!("[{}]", &text[1..])
}

/// Converts one reply of a pipeline or transaction to a JSON result or error object.
pub fn result_json(reply: Result<Reply, Error>) -> Value {
    match reply {
        Ok(Reply::Error(text)) => HttpError::from_result(text).json(),
        Ok(reply) => json!({ "result": json::from_reply(reply) }),
        Err(error) => HttpError::from(error).json(),
    }
}

fn parse_body(body: &[u8]) -> Result<Commands, HttpError> {
    let invalid = |error: serde_json::Error| {
        HttpError::bad_request(format!("invalid JSON in the body: {error}"))
    };
    let value: Value = serde_json::from_slice(body).map_err(invalid)?;
    let items = value.as_array().filter(|items| !items.is_empty());
    let expected = "the body should be an array of a command and its arguments, or of such arrays";
    let items = items.ok_or_else(|| HttpError::bad_request(expected))?;
    let mut numbers = json::NumberLiterals(body);
    if !items[0].is_array() {
        return parse_command(items, 1, &mut numbers).map(Commands::One);
    }
    if items.len() > HTTP_PIPELINE_COMMANDS_MAX {
        return Err(HttpError::bad_request(format!(
            "at most {HTTP_PIPELINE_COMMANDS_MAX} commands at a time"
        )));
    }
    let commands = items.iter().enumerate().map(|(index, item)| {
        let args = item.as_array().filter(|args| !args.is_empty());
        let args = args.ok_or_else(|| {
            HttpError::bad_request(format!(
                "command {} is not an array that begins with a name",
                index + 1
            ))
        })?;
        parse_command(args, index + 1, &mut numbers)
    });
    commands.collect::<Result<_, _>>().map(Commands::Several)
}

fn parse_command(
    args: &[Value],
    number: usize,
    numbers: &mut json::NumberLiterals<'_>,
) -> Result<Command, HttpError> {
    let args = args.iter().enumerate().map(|(index, arg)| {
        let invalid = |reason| {
            HttpError::bad_request(format!("argument {index} of command {number} {reason}"))
        };
        json::to_argument(arg, numbers).map_err(invalid)
    });
    args.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_parse_into_commands_or_descriptive_errors() {
        let command = |words: &[&str]| {
            words
                .iter()
                .map(|word| word.as_bytes().to_vec())
                .collect::<Command>()
        };
        let Ok(Commands::One(one)) = parse_body(br#"["SET","a",1]"#) else {
            panic!("no command")
        };
        assert_eq!(one, command(&["SET", "a", "1"]));
        let Ok(Commands::Several(several)) = parse_body(br#"[["GET","a"],["PING"]]"#) else {
            panic!("no commands")
        };
        assert_eq!(several, [command(&["GET", "a"]), command(&["PING"])]);
        for (body, part) in [
            ("", "invalid JSON"),
            ("{}", "should be an array"),
            ("[]", "should be an array"),
            ("[[]]", "command 1 is not an array"),
            ("[[\"PING\"],1]", "command 2 is not an array"),
            ("[\"GET\",[\"a\"]]", "argument 1 of command 1"),
            ("[[\"GET\",null]]", "argument 1 of command 1"),
        ] {
            let error = parse_body(body.as_bytes())
                .err()
                .unwrap()
                .json()
                .to_string();
            assert!(error.contains(part), "{body}: {error}");
        }
    }
}
