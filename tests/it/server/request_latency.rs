//! The latency that clients wait for, in `INFO node` and the metrics.

use crate::kit::{Cluster, Connection, field, ok};

/// The count or the sum in seconds of the histogram of `kind`.
fn metric(client: &mut Connection, part: &str, kind: &str) -> f64 {
    let prefix = format!("quorate_request_duration_seconds_{part}{{kind=\"{kind}\"}} ");
    let page = client.run("INFO prometheus").text();
    page.lines()
        .find_map(|line| line.strip_prefix(&prefix))
        .unwrap()
        .parse()
        .unwrap()
}

#[test]
fn request_latency_includes_the_wait_for_the_quorum_and_excludes_blocking_commands() {
    let mut cluster = Cluster::on_loopback(2, &["--no-quorum-timeout", "30000"]).with_cores(&[3]);
    cluster.bootstrap(2);
    let mut client = cluster.connect(1);
    assert_eq!(client.run("CONFIG RESETSTAT"), ok());
    client.run("BLPOP list 0.01");
    assert_eq!(metric(&mut client, "count", "write"), 0.0);

    // The reply to `PING` shows that the node has read the write.
    cluster.pause(0);
    client
        .send(b"PING\r\nWITH DURABILITY high SET key value\r\n")
        .unwrap();
    client.reply().unwrap();
    std::thread::sleep(std::time::Duration::from_millis(150));
    cluster.resume(0);
    assert_eq!(client.reply().unwrap(), ok());
    assert_eq!(metric(&mut client, "count", "write"), 1.0);
    assert!(metric(&mut client, "sum", "write") >= 0.1);

    client.run("GET key");
    let info = client.run("INFO node").text();
    assert!(
        field(&info, "request_histogram_usec_read")
            .unwrap()
            .ends_with("=1"),
        "{info}"
    );
}
