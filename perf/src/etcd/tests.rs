//! Tests the etcd load generator against a mock server built on the same HTTP/2 library.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Response};
use tokio::net::TcpListener;
use tokio::task::LocalSet;

use super::call::encode_frame;
use super::messages::{KeyValue, PutResponse, RangeResponse, ResponseHeader};
use super::{Command, RunConfig, generate_load};
use crate::command::value_for_key;

/// Responds to every gRPC call with `message`, if any, and the gRPC status code `status`.
async fn serve_mock(listener: TcpListener, message: Option<Bytes>, status: &'static str) {
    loop {
        let (socket, _) = listener.accept().await.unwrap();
        let message = message.clone();
        tokio::task::spawn_local(async move {
            let mut connection = h2::server::handshake(socket).await.unwrap();
            while let Some(Ok((_, mut respond))) = connection.accept().await {
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", status.parse().unwrap());
                let mut response = Response::new(());
                let Some(message) = message.clone() else {
                    *response.headers_mut() = trailers;
                    respond.send_response(response, true).unwrap();
                    continue;
                };
                let mut body = respond.send_response(response, false).unwrap();
                body.send_data(message, false).unwrap();
                body.send_trailers(trailers).unwrap();
            }
        });
    }
}

fn run_against_mock(
    command: Command,
    message: Option<Bytes>,
    status: &'static str,
) -> Result<u64, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    LocalSet::new().block_on(&runtime, async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address: SocketAddr = listener.local_addr().unwrap();
        tokio::task::spawn_local(serve_mock(listener, message, status));
        let mut config = RunConfig {
            address,
            connections: 2,
            calls_in_flight: 5,
            command,
            keys: 1,
            value_bytes: 4,
            warm_up: Duration::from_millis(5),
            window: Duration::from_millis(50),
            server_pids: Vec::new(),
            seed: 1,
        };
        // On a saturated machine, a window can pass with few responses or none.
        let outcome = loop {
            let result = generate_load(&config).await;
            let is_short = match &result {
                Ok(outcome) => command != Command::Preload && outcome.reply_count <= 5,
                Err(error) => error == "no answer at all",
            };
            if !is_short || config.window > Duration::from_secs(20) {
                break result?;
            }
            config.window *= 2;
        };
        assert!(command == Command::Preload || outcome.latency.len() <= outcome.reply_count);
        Ok(outcome.reply_count)
    })
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision })
}

fn put_response(revision: i64) -> Option<Bytes> {
    Some(encode_frame(&PutResponse {
        header: header(revision),
    }))
}

fn get_response(value: Vec<u8>) -> Option<Bytes> {
    let found = KeyValue {
        key: b"key:000000000000".into(),
        value,
    };
    Some(encode_frame(&RangeResponse {
        header: header(7),
        kvs: vec![found],
    }))
}

#[test]
fn correct_responses_are_counted() {
    assert!(run_against_mock(Command::Put, put_response(2), "0").unwrap() > 5);
    assert!(run_against_mock(Command::Get, get_response(value_for_key(0, 4)), "0").unwrap() > 5);
    // Preloading the single key takes one transaction.
    let loaded = run_against_mock(Command::Preload, put_response(2), "0");
    assert_eq!(loaded, Ok(1));
}

#[test]
fn wrong_responses_and_errors_end_the_run() {
    let assert_fails = |command, message, status, reason: &str| {
        let error = run_against_mock(command, message, status).unwrap_err();
        assert!(error.contains(reason), "{error}");
    };
    assert_fails(Command::Put, put_response(0), "0", "without a revision");
    assert_fails(Command::Put, put_response(2), "14", "gRPC status 14");
    assert_fails(Command::Put, None, "14", "gRPC status 14");
    assert_fails(Command::Get, get_response(b"else".into()), "0", "found");
    let truncated = put_response(2).map(|whole| whole.slice(..6));
    assert_fails(
        Command::Put,
        truncated,
        "0",
        "not one uncompressed gRPC message",
    );
}
