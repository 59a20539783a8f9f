//! Tests what the event loop relies on in [`Ring`], a core's I/O queue, on both io_uring and epoll.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{FromRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use super::*;
use crate::rt::driver::buffers::{BUFFER_BYTES, BUFFER_COUNT};
use crate::rt::file::{self, AlignedBuffer};
use crate::rt::net::on_each_backend;

/// Runs `test` on each backend in place of a core's event loop: only the test submits to the ring and reaps its
/// completions.
fn run_as_event_loop(test: impl AsyncFn(&Ring)) {
    for backend in [Backend::Uring, Backend::Epoll] {
        let runtime = crate::rt::Runtime::new(backend, Doorbell::new().unwrap());
        runtime.unwrap().run(async |ring| test(&ring).await);
    }
}

/// Waits for at least one completion.
async fn next_completions(ring: &Ring) -> Vec<Completion> {
    let (mut completions, started) = (Vec::new(), Instant::now());
    while completions.is_empty() {
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "no completion within 60 s"
        );
        let submitted = ring.submit_and_wait(&mut completions, false, SLEEP_MAX, || false);
        submitted.await.unwrap();
    }
    completions
}

/// The errno of the only pending operation, which must fail.
async fn expect_errno(ring: &Ring) -> i32 {
    let errno = match &next_completions(ring).await[..] {
        [Completion::Sent { result, .. }]
        | [
            Completion::Received {
                result,
                more: false,
                ..
            },
        ] => result.as_ref().unwrap_err().raw_os_error(),
        [Completion::Accepted { result, .. }] => result.as_ref().unwrap_err().raw_os_error(),
        other => panic!("{other:?}"),
    };
    errno.unwrap()
}

#[test]
fn an_accept_takes_one_connection_or_is_cancelled() {
    run_as_event_loop(async |ring| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = |_| TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let clients: Vec<_> = (0..100).map(connect).collect();
        for _ in &clients {
            ring.accept(listener.as_raw_fd(), 7);
            match next_completions(ring).await[..] {
                [
                    Completion::Accepted {
                        token: 7,
                        result: Ok(fd),
                    },
                    // SAFETY: the descriptor is new.
                ] => drop(unsafe { OwnedFd::from_raw_fd(fd) }),
                ref other => panic!("{other:?}"),
            }
        }
        ring.accept(listener.as_raw_fd(), 7);
        ring.cancel_accept(listener.as_raw_fd(), 7);
        assert_eq!(expect_errno(ring).await, libc::ECANCELED);
    });
}

#[test]
fn a_stream_arrives_intact_when_receive_buffers_run_out() {
    run_as_event_loop(async |ring| {
        let (local, mut remote) = UnixStream::pair().unwrap();
        let length = usize::from(BUFFER_COUNT) * BUFFER_BYTES + 100_000;
        let sent: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(length / 251);
        let copy = sent.clone();
        let writer = std::thread::spawn(move || remote.write_all(&copy).unwrap());
        let (mut received, mut held, mut ran_out) = (Vec::new(), Vec::new(), 0);
        ring.receive(local.as_raw_fd(), 1);
        'stream: loop {
            for completion in next_completions(ring).await {
                let Completion::Received {
                    result,
                    buffer,
                    more,
                    ..
                } = completion
                else {
                    panic!("{completion:?}");
                };
                match result {
                    Ok(0) => break 'stream,
                    Ok(length) => {
                        ring.with_bytes(buffer.unwrap(), length, |b| received.extend_from_slice(b));
                        held.extend(buffer);
                    }
                    Err(error) => {
                        assert_eq!(error.raw_os_error(), Some(libc::ENOBUFS));
                        ran_out += 1;
                        held.drain(..).for_each(|buffer| ring.recycle(buffer));
                        ring.publish_buffers();
                    }
                }
                if !more {
                    ring.receive(local.as_raw_fd(), 1);
                }
            }
        }
        writer.join().unwrap();
        assert!(received == sent && ran_out > 0);
    });
}

#[test]
fn a_cancelled_receive_leaves_the_bytes_in_the_socket() {
    run_as_event_loop(async |ring| {
        let (mut local, mut remote) = UnixStream::pair().unwrap();
        ring.receive(local.as_raw_fd(), 1);
        ring.cancel_receive(local.as_raw_fd(), 1);
        assert_eq!(expect_errno(ring).await, libc::ECANCELED);
        remote.write_all(b"x").unwrap();
        let mut completions = Vec::new();
        let short = Duration::from_micros(500);
        let submitted = ring.submit_and_wait(&mut completions, false, short, || false);
        assert!(!submitted.await.unwrap());
        assert_eq!(local.read(&mut [0; 2]).unwrap(), 1);
    });
}

#[test]
fn a_send_to_a_full_socket_waits_until_the_peer_reads_or_closes() {
    run_as_event_loop(async |ring| {
        for peer_reads in [true, false] {
            let (mut local, mut remote) = UnixStream::pair().unwrap();
            local.set_nonblocking(true).unwrap();
            let mut queued = 0;
            while let Ok(count) = local.write(&[0; 4096]) {
                queued += count;
            }
            // SAFETY: the bytes are static.
            unsafe { ring.send(local.as_raw_fd(), b"last", 3) };
            let mut completions = Vec::new();
            let submitted = ring.submit_and_wait(&mut completions, true, Duration::ZERO, || true);
            assert!(!submitted.await.unwrap());
            if !peer_reads {
                drop(remote);
                assert!(matches!(
                    expect_errno(ring).await,
                    libc::EPIPE | libc::ECONNRESET
                ));
                continue;
            }
            remote.read_exact(&mut vec![0; queued]).unwrap();
            let sent = next_completions(ring).await;
            assert!(matches!(sent[..], [Completion::Sent { result: Ok(4), .. }]));
        }
    });
}

#[test]
fn a_peer_receive_is_not_starved_by_many_ready_clients() {
    const READY: usize = 300;
    crate::rt::raise_descriptor_limit();
    let runtime = crate::rt::Runtime::new(Backend::Epoll, Doorbell::new().unwrap());
    runtime.unwrap().run(async |ring| {
        let pair = |_| {
            let (local, mut remote) = UnixStream::pair().unwrap();
            remote.write_all(b"x").unwrap();
            (local, remote)
        };
        let (clients, peer) = (Vec::from_iter((0..READY).map(pair)), pair(0));
        for (token, (local, _)) in (0..).zip(&clients) {
            ring.receive(local.as_raw_fd(), token);
        }
        let mut byte = Box::new(0);
        let (fd, action) = (peer.0.as_raw_fd(), Action::Receive(&raw mut *byte, 1));
        // SAFETY: the byte is on the heap, and the operation owns it.
        let received = unsafe { ring.run_op(Op { fd, action }, byte) };
        assert!(next_completions(&ring).await.len() < clients.len());
        let (count, byte) = futures::FutureExt::now_or_never(received).unwrap();
        assert_eq!((count.unwrap(), *byte), (1, b'x'));
    });
}

#[test]
fn file_writes_and_syncs_complete_or_return_their_errno() {
    on_each_backend(async || {
        let ring = Ring::current().unwrap();
        let file = tempfile::tempfile().unwrap();
        let write = |fd, block: u8, durable| {
            let mut buffer = AlignedBuffer::new();
            buffer.extend_from_slice(&[block; file::BLOCK_BYTES]);
            file::write_direct(fd, buffer, u64::from(block) * 4096, durable)
        };
        let writes = (0..10).map(|block| write(file.as_raw_fd(), block, false));
        for (written, _) in futures::future::join_all(writes).await {
            assert_eq!(written.unwrap(), file::BLOCK_BYTES);
        }
        assert!(!ring.take_file_io_completed());
        file::fdatasync(file.as_raw_fd()).await.unwrap();
        assert!(ring.take_file_io_completed());
        let mut last = [0];
        file.read_exact_at(&mut last, 9 * 4096).unwrap();
        assert_eq!(last, [9]);

        let full = std::fs::File::options()
            .write(true)
            .open("/dev/full")
            .unwrap();
        let failed = write(full.as_raw_fd(), 0, false).await.0.unwrap_err();
        assert_eq!(failed.raw_os_error(), Some(libc::ENOSPC));
        assert!(file::fdatasync(full.as_raw_fd()).await.is_err());
    });
}
