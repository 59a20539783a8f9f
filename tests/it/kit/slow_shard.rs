//! A load under which one shard falls far behind another.

use super::{Server, ok};

/// Writes 100 MB of keys to one shard of a server with four cores, while scripts keep another one busy.
pub fn write_beside_a_slow_shard(server: &Server) {
    let script = "for _ = 1, tonumber(ARGV[1]) do end return redis.call('SET', KEYS[1], 1)";
    let mut scripts = server.client();
    // A script that is not cached yet would stop all shards.
    assert_eq!(scripts.call(&["EVAL", script, "1", "{a}", "1"]), ok());
    let writers = Vec::from_iter((0..4).map(|_| server.client()));
    scripts.send(super::command(&["EVAL", script, "1", "{a}", "20000000"]).repeat(10));
    let key = format!("{{b}}{}", "k".repeat(100_000));
    let write = super::command(&["SET", &key, "1"]);
    std::thread::scope(|scope| {
        for mut writer in writers {
            let write = &write;
            scope.spawn(move || {
                for _ in 0..250 {
                    writer.send(write.clone());
                    assert_eq!(writer.reply(), ok());
                }
            });
        }
    });
    assert_eq!(scripts.replies(10), vec![ok(); 10]);
}
