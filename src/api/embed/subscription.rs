//! Pub/Sub for an embedding application. A subscription is a connection over a socket pair, which a thread reads,
//! since no executor's reactor can be assumed.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::channel::mpsc;
use futures::stream::{self, Stream, StreamExt};

use crate::base::error::ErrorCode;
use crate::base::sync::block_on;
use crate::net::resp::{encode_command, reply_len};
use crate::rt;
use crate::server::assembly::Ending;
use crate::server::inprocess::{Error, Reply, parse};

use super::node::Node;
use super::pending::Pending;

/// Further messages wait in the connection's output buffer, to which `client-output-buffer-limit` applies.
const PARSED_MESSAGES_MAX: usize = 64;

const READ_BYTES: usize = 16 * 1024;

/// A published message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    pub channel: Vec<u8>,
    pub payload: Vec<u8>,
    /// The pattern that matched the channel, after [`Node::psubscribe`].
    pub pattern: Option<Vec<u8>>,
}

/// The messages of some channels, from [`Node::subscribe`] or [`Node::psubscribe`]. Use it as a blocking iterator, await
/// [`Subscription::next_message`], or turn it into a [stream](Subscription::into_stream). Dropping it unsubscribes.
///
/// It ends when the node stops. If the node closes it earlier, because it has fallen behind by more than
/// `client-output-buffer-limit` or for `CLIENT KILL`, its last item is an error. It takes one thread, and counts as a
/// client.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder().dir(folder.path()).start()?;
/// let mut news = node.subscribe(["news"]).wait()?;
/// node.execute(["PUBLISH", "news", "hello"]).wait()?;
/// assert_eq!(news.next().ok_or("the node has stopped")??.payload, b"hello");
/// # node.stop().wait()?;
/// # Ok(())
/// # }
/// ```
pub struct Subscription {
    replies: mpsc::Receiver<Reply>,
    socket: Arc<UnixStream>,
    node: Node,
    node_exit: Ending,
    has_ended: bool,
}

impl Node {
    /// Subscribes to channels. The [`Subscription`] gets the messages that are published after this has resolved.
    ///
    /// # Errors
    /// [`Error::Command`] if there is no channel, or the node has `maxclients` clients. [`Error::Unavailable`] if the
    /// process has run out of threads or file descriptors.
    pub fn subscribe<I>(&self, channels: I) -> Pending<'static, Subscription>
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        Subscription::open(self.without_ownership(), "SUBSCRIBE", channels)
    }

    /// Like [`Node::subscribe`], for the channels that match glob-style patterns.
    ///
    /// # Errors
    /// The same as for [`Node::subscribe`].
    pub fn psubscribe<I>(&self, patterns: I) -> Pending<'static, Subscription>
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        Subscription::open(self.without_ownership(), "PSUBSCRIBE", patterns)
    }
}

impl Subscription {
    fn open<I>(node: Node, command: &str, names: I) -> Pending<'static, Subscription>
    where
        I: IntoIterator<Item: AsRef<[u8]>>,
    {
        let (mut words, mut request) = (vec![command.as_bytes().to_vec()], Vec::new());
        words.extend(names.into_iter().map(|name| name.as_ref().to_vec()));
        encode_command(&words, &mut request);
        Pending::new(async move {
            let mut subscription = Subscription::connect(node, request).map_err(|error| {
                Error::from_unavailable(&ErrorCode::Busy.with(format!("cannot subscribe: {error}")))
            })?;
            // The channels of one command take effect together, so its first confirmation is enough.
            match poll_fn(|context| subscription.poll_reply(context)).await {
                Some(Reply::Error(text)) => Err(Error::Command(text)),
                Some(_) => Ok(subscription),
                None => Err(subscription.closing_error().unwrap_or_else(Error::stopped)),
            }
        })
    }

    fn connect(node: Node, request: Vec<u8>) -> io::Result<Subscription> {
        let socket = Arc::new(node.connect_as_application()?);
        let (sender, replies) = mpsc::channel(PARSED_MESSAGES_MAX);
        let reader = socket.clone();
        rt::spawn_thread("subscription", move || {
            // A node that refuses the connection has left its reason to be read.
            let _ = (&*reader).write_all(&request);
            forward_replies(&reader, sender);
        })?;
        Ok(Subscription {
            replies,
            socket,
            node_exit: node.ended(),
            node,
            has_ended: false,
        })
    }

    /// Returns the next message, or `None` once the subscription has ended.
    ///
    /// # Errors
    /// The node has closed the subscription, and messages may be missing.
    ///
    /// # Cancel safety
    /// Dropping the future loses no message.
    pub async fn next_message(&mut self) -> Option<Result<Message, Error>> {
        poll_fn(|context| self.poll_message(context)).await
    }

    /// The messages as a `Stream`.
    pub fn into_stream(mut self) -> impl Stream<Item = Result<Message, Error>> + Send + Unpin {
        stream::poll_fn(move |context| self.poll_message(context))
    }

    fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<Option<Reply>> {
        let polled = self.replies.poll_next_unpin(context);
        // A node that has stopped before it took the connection never closes it.
        if polled.is_pending() && Pin::new(&mut self.node_exit).poll(context).is_ready() {
            self.close();
        }
        polled
    }

    fn poll_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Message, Error>>> {
        while !self.has_ended {
            let Some(reply) = ready!(self.poll_reply(context)) else {
                self.has_ended = true;
                return Poll::Ready(self.closing_error().map(Err));
            };
            if let Some(message) = to_message(reply) {
                return Poll::Ready(Some(Ok(message)));
            }
        }
        Poll::Ready(None)
    }

    /// Why the connection has ended; `None` if the node is stopping.
    fn closing_error(&self) -> Option<Error> {
        let reason = ErrorCode::TryAgain
            .with("the node closed the subscription, and messages may be missing");
        (!self.node.is_stopping() && !self.node.has_ended())
            .then(|| Error::from_unavailable(&reason))
    }

    fn close(&self) {
        // It fails only if the connection has ended already.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// Sends each reply on `socket` to `sender`, until either is closed.
fn forward_replies(mut socket: &UnixStream, mut sender: mpsc::Sender<Reply>) -> Option<!> {
    let (mut input, mut chunk) = (Vec::new(), vec![0; READ_BYTES]);
    loop {
        match socket.read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(0) | Err(_) => return None,
            Ok(length) => input.extend_from_slice(&chunk[..length]),
        }
        let mut used = 0;
        while let Some(length) = reply_len(&input[used..]) {
            let reply = parse(&input[used..used + length])?;
            used += length;
            block_on(poll_fn(|context| sender.poll_ready(context))).ok()?;
            sender.start_send(reply).ok()?;
        }
        input.drain(..used);
    }
}

/// `None` for the confirmation of a channel.
fn to_message(reply: Reply) -> Option<Message> {
    let Reply::Array(mut items) = reply else {
        return None;
    };
    let mut pop = || match items.pop()? {
        Reply::Bytes(bytes) => Some(bytes),
        _ => None,
    };
    let (payload, channel, before) = (pop()?, pop()?, pop()?);
    Some(Message {
        channel,
        payload,
        // With a pattern, the kind of the reply is still left.
        pattern: pop().map(|_| before),
    })
}

impl Iterator for Subscription {
    type Item = Result<Message, Error>;

    /// Blocks the thread until the next message arrives, so do not call it from async code.
    fn next(&mut self) -> Option<Result<Message, Error>> {
        block_on(self.next_message())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}
