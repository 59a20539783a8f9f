//! Unary gRPC calls over HTTP/2, many at a time on one connection.

use std::fmt::Display;
use std::net::SocketAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version};
use prost::Message;
use tokio::net::TcpStream;

/// The size of the gRPC message prefix: a 1-byte compression flag and a 4-byte message length.
const MESSAGE_PREFIX_BYTES: usize = 5;
/// The HTTP/2 flow-control window. Larger than all responses in flight, so that flow control never stalls a call.
const FLOW_CONTROL_WINDOW_BYTES: u32 = 16 * 1024 * 1024;

/// One HTTP/2 connection; clones share it.
#[derive(Clone)]
pub struct Connection {
    request_sender: SendRequest<Bytes>,
    address: SocketAddr,
}

/// A handle for calling one gRPC method over a connection.
#[derive(Clone)]
pub struct Endpoint {
    request_sender: SendRequest<Bytes>,
    uri: Uri,
    headers: HeaderMap,
}

impl Connection {
    /// Connects and completes the HTTP/2 handshake. A task on the current [`tokio::task::LocalSet`] drives the
    /// connection.
    ///
    /// # Errors
    /// If the server refuses the connection, or does not speak HTTP/2.
    pub async fn open(address: SocketAddr) -> Result<Self, String> {
        let failed = |error: &dyn Display| format!("connecting to {address}: {error}");
        let socket = TcpStream::connect(address)
            .await
            .map_err(|error| failed(&error))?;
        socket.set_nodelay(true).map_err(|error| failed(&error))?;
        let (request_sender, connection) = h2::client::Builder::new()
            .initial_window_size(FLOW_CONTROL_WINDOW_BYTES)
            .initial_connection_window_size(FLOW_CONTROL_WINDOW_BYTES)
            .enable_push(false)
            .handshake(socket)
            .await
            .map_err(|error| failed(&error))?;
        // Ignore the result: a connection error also fails the calls on the connection, which report it.
        tokio::task::spawn_local(async move { drop(connection.await) });
        Ok(Self {
            request_sender,
            address,
        })
    }

    /// Returns a handle for the gRPC method at `path`, such as `/etcdserverpb.KV/Put`.
    ///
    /// # Errors
    /// If `path` is not a valid URI path.
    pub fn endpoint(&self, path: &str) -> Result<Endpoint, String> {
        let uri = format!("http://{}{path}", self.address);
        let fixed = [("content-type", "application/grpc"), ("te", "trailers")];
        Ok(Endpoint {
            request_sender: self.request_sender.clone(),
            uri: uri.parse().map_err(|error| format!("{uri}: {error}"))?,
            headers: fixed
                .into_iter()
                .map(|(name, value)| {
                    let name = http::HeaderName::from_static(name);
                    (name, HeaderValue::from_static(value))
                })
                .collect(),
        })
    }
}

impl Endpoint {
    /// Sends `message` and decodes the response.
    ///
    /// # Errors
    /// A broken connection, a non-zero gRPC status, or a malformed response.
    pub async fn call<Response: Message + Default>(
        &mut self,
        message: &impl Message,
    ) -> Result<Response, String> {
        self.send_and_receive(encode_frame(message))
            .await
            .map_err(|error| format!("{}: {error}", self.uri.path()))
    }

    async fn send_and_receive<Response: Message + Default>(
        &mut self,
        message: Bytes,
    ) -> Result<Response, String> {
        std::future::poll_fn(|context| self.request_sender.poll_ready(context))
            .await
            .map_err(|error| error.to_string())?;
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        let (response, mut body) = self
            .request_sender
            .send_request(request, false)
            .map_err(|error| error.to_string())?;
        body.send_data(message, true)
            .map_err(|error| error.to_string())?;
        let (head, mut body) = response
            .await
            .map_err(|error| error.to_string())?
            .into_parts();
        if !head.status.is_success() {
            return Err(format!("HTTP status {}", head.status));
        }
        let payload = read_body(&mut body).await?;
        let trailers = body.trailers().await.map_err(|error| error.to_string())?;
        // An error response without a body has its gRPC status in the headers instead of the trailers.
        check_grpc_status(trailers.as_ref().unwrap_or(&head.headers))?;
        decode_frame(&payload)
    }
}

async fn read_body(body: &mut RecvStream) -> Result<Bytes, String> {
    let mut whole = Bytes::new();
    while let Some(part) = body.data().await {
        let part = part.map_err(|error| error.to_string())?;
        body.flow_control()
            .release_capacity(part.len())
            .map_err(|error| error.to_string())?;
        // The body usually arrives in one chunk, which needs no copy.
        whole = match whole.is_empty() {
            true => part,
            false => [whole, part].concat().into(),
        };
    }
    Ok(whole)
}

fn check_grpc_status(headers: &HeaderMap) -> Result<(), String> {
    let text = |name| {
        let value = headers.get(name).map(HeaderValue::as_bytes);
        value.map(|value| value.escape_ascii().to_string())
    };
    match text("grpc-status") {
        Some(status) if status == "0" => Ok(()),
        status => Err(format!(
            "gRPC status {}: {}",
            status.as_deref().unwrap_or("missing"),
            text("grpc-message").unwrap_or_default()
        )),
    }
}

/// Encodes `message` with its gRPC prefix.
pub(super) fn encode_frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut framed = BytesMut::with_capacity(MESSAGE_PREFIX_BYTES + length);
    framed.put_u8(0);
    framed.put_u32(length as u32);
    message
        .encode(&mut framed)
        .expect("the buffer has the encoded length");
    framed.freeze()
}

fn decode_frame<Response: Message + Default>(mut framed: &[u8]) -> Result<Response, String> {
    let whole = framed.len();
    if whole < MESSAGE_PREFIX_BYTES
        || framed.get_u8() != 0
        || framed.get_u32() as usize != framed.len()
    {
        return Err(format!(
            "{whole} bytes that are not one uncompressed gRPC message"
        ));
    }
    Response::decode(framed).map_err(|error| error.to_string())
}
