//! The results of a call's commands, as the core hands them to the application's thread.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::error::Error;
use super::pop_tickets::PopTicket;
use super::{Reply, parse};

/// A command's result, with the ticket of the elements that it has popped.
pub(crate) type Ticketed<T> = Result<(T, Option<PopTicket>), Error>;

/// The result as the application gets it, which confirms its pop.
pub(super) fn accept(result: Ticketed<Reply>) -> Result<Reply, Error> {
    let (reply, ticket) = result?;
    if let Some(ticket) = ticket {
        ticket.accept();
    }
    Ok(reply)
}

/// One result for each command of a call.
#[derive(Default)]
pub(crate) struct Answers {
    /// The buffer of [`Place::Encoded`].
    pub(super) bytes: Vec<u8>,
    pub(super) places: VecDeque<Ticketed<Place>>,
    /// The error of all commands after those. They have not run.
    pub(super) refusal: Option<Error>,
}

/// Where an [`Answer`] is.
pub(super) enum Place {
    Encoded(Range<usize>),
    Shared(Bytes),
}

/// A command's reply.
pub(crate) enum Answer<'a> {
    /// In RESP3. It may be the command's own error.
    Encoded(&'a [u8]),
    /// A long string that is shared with the keyspace.
    Shared(Bytes),
}

impl Answers {
    /// The answers of a call of which nothing has run.
    pub fn refused(error: Error) -> Answers {
        Answers {
            refusal: Some(error),
            ..Answers::default()
        }
    }

    pub fn of_reply(bytes: Vec<u8>) -> Answers {
        Answers {
            places: [Ok((Place::Encoded(0..bytes.len()), None))].into(),
            bytes,
            refusal: None,
        }
    }

    /// The size of the encoded replies.
    pub fn encoded_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Takes the next command's result.
    ///
    /// # Panics
    /// If the call had no further command.
    #[inline]
    pub fn take(&mut self) -> Ticketed<Answer<'_>> {
        let refused = || Err(self.refusal.clone().expect("a result for each command"));
        let (place, ticket) = self.places.pop_front().unwrap_or_else(refused)?;
        let answer = match place {
            Place::Encoded(range) => Answer::Encoded(&self.bytes[range]),
            Place::Shared(value) => Answer::Shared(value),
        };
        Ok((answer, ticket))
    }

    /// Takes and parses the next command's result.
    #[inline]
    pub fn take_parsed(&mut self) -> Ticketed<Reply> {
        match self.take()? {
            (Answer::Shared(value), ticket) => Ok((Reply::Bytes(value.to_vec()), ticket)),
            (Answer::Encoded(bytes), ticket) => match parse(bytes) {
                Some(Reply::Error(text)) => Err(Error::from_result(text)),
                Some(reply) => Ok((reply, ticket)),
                None => Err(Error::unreadable_reply(bytes)),
            },
        }
    }
}
