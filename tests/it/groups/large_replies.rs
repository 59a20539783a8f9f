//! Many clients read a large value of another group at once.

use super::await_reply;
use super::moves::two_groups;
use crate::kit::{Cluster, Value, peak_resident_bytes};

const VALUE_BYTES: usize = 2 << 20;

#[test]
fn a_burst_of_large_reads_takes_bounded_memory_on_their_leader() {
    let mut cluster = Cluster::on_loopback(2, &[]).with_cores(&[1, 4]);
    let [lower, upper] = two_groups(&mut cluster);
    // The key `b` lies in the lower half of the slots, and `a` and `d` in the upper.
    for (key, read, sender, owner) in [
        ("a", "GET a", lower, upper),
        ("b", "GET b", upper, lower),
        ("b", "MGET b d", upper, lower),
    ] {
        let line = format!("SETRANGE {key} {} v", VALUE_BYTES - 1);
        await_reply(&cluster, sender, &line, &format!(":{VALUE_BYTES}"));
        let length = Value::Int(VALUE_BYTES as i64);
        // After a small reply, the sender puts all reads into one call.
        assert_eq!(
            cluster.connect(sender).run(&format!("STRLEN {key}")),
            length
        );
        let before = peak_resident_bytes(cluster.process_id(owner));
        let mut clients = Vec::from_iter((0..128).map(|_| cluster.connect(sender)));
        cluster.pause(sender);
        let request = format!("{read}\r\nSTRLEN {key}\r\n");
        for client in &mut clients {
            client.send(request.as_bytes()).unwrap();
        }
        cluster.resume(sender);
        for client in &mut clients {
            let reply = match client.reply().unwrap() {
                Value::Array(mut values) => values.remove(0),
                value => value,
            };
            assert!(matches!(reply, Value::Bulk(value) if value.len() == VALUE_BYTES));
            assert_eq!(client.reply().unwrap(), length);
        }
        let growth = peak_resident_bytes(cluster.process_id(owner)) - before;
        assert!(growth < 200 << 20, "{read}: {growth} bytes");
    }
}
