//! A TCP proxy on loopback that delays the traffic in both directions, to simulate the latency of a long-distance link.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::socket_ring;

/// Forwards every connection to `target`, with `delay` in each direction. Returns only on an error.
pub fn serve(listener: &TcpListener, target: SocketAddr, delay: Duration) -> io::Result<()> {
    loop {
        let (client, _) = listener.accept()?;
        // If the target is not up yet, the client sees its connection closed, and retries.
        let Ok(server) = TcpStream::connect(target) else {
            continue;
        };
        forward_with_delay(client.try_clone()?, server.try_clone()?, delay)?;
        forward_with_delay(server, client, delay)?;
    }
}

fn forward_with_delay(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, receiver) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; 256 * 1024];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender
                .send((Instant::now() + delay, buffer[..length].to_vec()))
                .is_err()
            {
                return;
            }
        }
    });
    thread::spawn(move || {
        socket_ring::minimize_timer_slack();
        for (due, bytes) in receiver {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        // Shutdown fails only if the connection has already ended.
        let _ = to.shutdown(Shutdown::Both);
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxy_delays_both_directions() {
        let [proxy, target] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let (address, to) = (proxy.local_addr().unwrap(), target.local_addr().unwrap());
        let delay = Duration::from_millis(20);
        thread::spawn(move || serve(&proxy, to, delay));
        let (began, mut bytes) = (Instant::now(), [0; 4]);
        let mut client = TcpStream::connect(address).unwrap();
        client.write_all(b"ping").unwrap();
        let (mut server, _) = target.accept().unwrap();
        server.read_exact(&mut bytes).unwrap();
        assert!(&bytes == b"ping" && began.elapsed() >= delay);
        server.write_all(b"pong").unwrap();
        client.read_exact(&mut bytes).unwrap();
        assert!(&bytes == b"pong" && began.elapsed() >= 2 * delay);
    }
}
