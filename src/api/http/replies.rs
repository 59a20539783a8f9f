//! The replies of a client's commands on their way into a response. They stay encoded until they are written as JSON.

use std::sync::Arc;

use hyper::Response;

use crate::api::embed::{Call, Calls, Error};
use crate::base::error::ErrorCode;
use crate::net::resp::{Token, reply_len};
use crate::server::inprocess::{Answer, Answers, PopTicket, Reservation};

use super::body::ResponseBody;
use super::json::{self, JsonText};
use super::limits::HTTP_BODY_BYTES_MAX;
use super::response::{HttpError, HttpResult, ok_response};
use super::state::HttpState;

/// The JSON response to one request, and what its replies hold until it is sent.
pub struct Replies {
    pub text: JsonText,
    /// The popped elements go back unless all of the response is written to the client's socket.
    pops: Vec<PopTicket>,
    reservation: Arc<Reservation>,
}

impl Replies {
    pub fn new(state: &HttpState) -> Replies {
        Replies {
            text: JsonText::default(),
            pops: Vec::new(),
            reservation: Arc::new(state.body_budget.empty_reservation()),
        }
    }

    /// About the size of the replies so far.
    pub fn reserved_bytes(&self) -> usize {
        self.reservation.bytes()
    }

    fn prepare(&self, call: Call) -> Call {
        let call = call.for_remote_client().counted_in(&self.reservation);
        call.until_replies_reach(HTTP_BODY_BYTES_MAX)
    }

    /// Awaits a call with one command, and appends its result.
    ///
    /// # Errors
    /// That of the command.
    pub async fn append_result(&mut self, call: Call) -> Result<(), Error> {
        let mut answers = self.prepare(call).answers().await;
        self.reserve_text(&answers, 1);
        let (answer, ticket) = answers.take()?;
        self.pops.extend(ticket);
        write_result(&mut self.text, answer)
    }

    /// Awaits an `EXEC`, and appends the list of its outcomes, or else its only result. What a transaction pops does
    /// not go back.
    ///
    /// # Errors
    /// The outer one if the transaction has not run, or its outcome is uncertain. The inner one is that of the only
    /// command.
    pub async fn append_exec(
        &mut self,
        exec: Call,
        is_list: bool,
    ) -> Result<Result<(), Error>, HttpError> {
        let mut answers = exec.counted_in(&self.reservation).answers().await;
        self.reserve_text(&answers, 1);
        let (answer, ticket) = answers.take()?;
        if let Some(ticket) = ticket {
            ticket.accept();
        }
        let (count, mut rest) = transaction_results(answer)?;
        if !is_list {
            return Ok(write_result(&mut self.text, Answer::Encoded(rest)));
        }
        let written = json::write_list(&mut self.text, *b"[]", count, |text| {
            let reply = rest.split_off(..reply_len(rest)?)?;
            write_outcome(text, Ok(Answer::Encoded(reply)));
            Some(())
        });
        written.ok_or_else(|| Error::unreadable_reply(rest))?;
        Ok(Ok(()))
    }

    /// JSON is rarely longer than RESP, apart from the object around each of `count` results.
    fn reserve_text(&mut self, answers: &Answers, count: usize) {
        (self.text.bytes).reserve(answers.encoded_bytes() + 16 * count);
    }

    /// Awaits a call with `count` commands, and appends each outcome and a comma.
    pub async fn append_call(&mut self, call: Call, count: usize) {
        let answers = self.prepare(call).answers().await;
        self.append_answers(answers, count);
    }

    /// Like [`Replies::append_call`] for the calls of a session. Returns whether the last outcome is a result.
    pub async fn append_calls(&mut self, calls: Calls) -> bool {
        let (answers, indexes) = calls.map_calls(|call| self.prepare(call)).answers().await;
        let calls = answers.into_iter().zip(indexes.chunk_by(u32::eq));
        calls.fold(true, |_, (answers, commands)| {
            self.append_answers(answers, commands.len())
        })
    }

    fn append_answers(&mut self, mut answers: Answers, count: usize) -> bool {
        self.reserve_text(&answers, count);
        (0..count).fold(true, |_, _| {
            let reply = answers.take().map(|(answer, ticket)| {
                self.pops.extend(ticket);
                answer
            });
            let is_result = write_outcome(&mut self.text, reply);
            self.text.bytes.push(b',');
            is_result
        })
    }

    /// The response to a failed command. A script's error can be as large as a result.
    ///
    /// # Errors
    /// The memory budget for bodies is exhausted.
    pub fn into_error_response(self, error: HttpError) -> HttpResult {
        let (head, body) = error.into_response().into_parts();
        let body = body.with_reservation(self.reservation);
        let body = body.map_err(|_| Error::reply_discarded())?;
        Ok(Response::from_parts(head, body))
    }

    /// # Errors
    /// The memory budget for bodies is exhausted.
    pub fn into_response(self) -> HttpResult {
        let body = ResponseBody::of_parts(self.text.into_parts());
        let body = body.with_reservation(self.reservation);
        let body = body.map_err(|_| Error::reply_discarded())?;
        Ok(ok_response("application/json", body.with_pops(self.pops)))
    }
}

/// Splits the reply of `EXEC` into the number of results, and the results.
///
/// # Errors
/// The transaction has not run.
pub fn transaction_results(answer: Answer<'_>) -> Result<(usize, &[u8]), HttpError> {
    let Answer::Encoded(mut rest) = answer else {
        unreachable!("the reply of EXEC is no string");
    };
    match Token::take(&mut rest) {
        Some(Token::Array(count)) => Ok((count, rest)),
        Some(Token::Error(text)) => Err(command_error(text).into()),
        _ => Err(ErrorCode::TryAgain
            .with("the transaction was aborted")
            .into()),
    }
}

pub fn command_error(text: &[u8]) -> Error {
    Error::from_result(String::from_utf8_lossy(text).into_owned())
}

/// Appends a reply as `{"result": ..}`.
///
/// # Errors
/// The reply is the command's error, or is unreadable. Nothing is appended then.
#[inline]
fn write_result(out: &mut JsonText, answer: Answer<'_>) -> Result<(), Error> {
    let start = out.bytes.len();
    out.bytes.extend_from_slice(b"{\"result\":");
    match answer {
        Answer::Shared(value) => out.push_shared(value),
        Answer::Encoded(reply) => {
            if reply.starts_with(b"-") || json::write_reply(out, &mut { reply }).is_none() {
                out.bytes.truncate(start);
                return Err(match Token::take(&mut { reply }) {
                    Some(Token::Error(text)) => command_error(text),
                    _ => Error::unreadable_reply(reply),
                });
            }
        }
    }
    out.bytes.push(b'}');
    Ok(())
}

/// Appends one reply of a list as a result or as an error object. Returns whether it is a result.
#[inline]
pub fn write_outcome(out: &mut JsonText, reply: Result<Answer<'_>, Error>) -> bool {
    let written = reply.and_then(|reply| write_result(out, reply));
    let failure = written.map_err(|error| out.push_value(&HttpError::from(error).json()));
    failure.is_ok()
}
