//! Seeded pipelines from several connections, recorded as a history.

use std::time::Instant;

use super::model::{History, Operation};
use crate::kit::{Connection, SeededRng, Value, command, ok};

/// They lie in different slots, and in both halves of the slots.
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const LISTS: [&str; 2] = ["{a}list", "{b}list"];

/// `@` stands for a key, `&` for a list and `#` for a new value.
const READS: [&str; 8] = [
    "GET @",
    "GET @",
    "GET @",
    "GET @",
    "GET @",
    "LLEN &",
    "MGET @ @ @",
    "EVAL_RO return(redis.call('get',KEYS[1])) 1 @",
];
const WRITES: [&str; 9] = [
    "SET @ #",
    "SET @ #",
    "SET @ #",
    "SET @ # GET",
    "MSET @ # @ #",
    "DEL @",
    "RPUSH & #",
    "LPOP &",
    "EVAL return(redis.call('getset',KEYS[1],ARGV[1])) 1 @ #",
];

struct Generator {
    rng: SeededRng,
    connection: usize,
    value_count: u64,
}

impl Generator {
    fn value(&mut self) -> String {
        self.value_count += 1;
        format!("{}.{}", self.connection, self.value_count)
    }

    fn line(&mut self, templates: &[&str]) -> String {
        let words = self.rng.pick(templates).split(' ').map(|word| match word {
            "@" => self.rng.pick(&KEYS).to_string(),
            "&" => self.rng.pick(&LISTS).to_string(),
            "#" => self.value(),
            _ => word.into(),
        });
        Vec::from_iter(words).join(" ")
    }

    fn any_line(&mut self) -> String {
        match self.rng.one_in(2) {
            true => self.line(&READS),
            false => self.line(&WRITES),
        }
    }

    fn operation(&mut self) -> Vec<String> {
        let transaction = |queued: Vec<String>| [vec!["MULTI".into()], queued, vec!["EXEC".into()]];
        match self.rng.below(100) {
            0 => vec!["FLUSHALL".into()],
            1..4 => vec![self.line(&["BLPOP & 0.005"])],
            4..10 => vec![self.line(&["WATCH @"])],
            10..20 => transaction(vec![self.any_line(), self.any_line()]).concat(),
            20..25 => {
                let value = self.value();
                let lines = [format!("SET a {value} GET"), format!("PUBLISH c {value}")];
                transaction(lines.into()).concat()
            }
            _ => vec![self.any_line()],
        }
    }

    fn pipeline(&mut self) -> Vec<Vec<String>> {
        let (length, kind) = (1 + self.rng.below(10), self.rng.below(4));
        let operations = (0..length).map(|_: usize| match kind {
            0 => vec![self.line(&READS[..6])],
            1 => vec![self.line(&WRITES[..3])],
            _ => self.operation(),
        });
        operations.collect()
    }
}

fn run_pipeline(connection: &mut Connection, pipeline: Vec<Vec<String>>) -> Vec<Operation> {
    let encode = |line: &String| command(&Vec::from_iter(line.split(' ')));
    let bytes = Vec::from_iter(pipeline.iter().flatten().flat_map(encode));
    let sent = Instant::now();
    connection.send(&bytes).unwrap();
    let record = |lines: Vec<String>| {
        let mut replies = Vec::from_iter(lines.iter().map(|_| connection.reply().unwrap()));
        assert!(
            !replies.iter().any(|reply| reply.is_error("")),
            "{lines:?}: {replies:?}"
        );
        Operation {
            reply: replies.pop().unwrap(),
            lines,
            sent,
            answered: Instant::now(),
        }
    };
    pipeline.into_iter().map(record).collect()
}

/// Has each connection send `pipeline_count` pipelines to an empty server.
pub fn record(
    seed: u64,
    connections: Vec<Connection>,
    mut subscriber: Connection,
    pipeline_count: usize,
) -> History {
    subscriber.run("SUBSCRIBE c");
    let connections: Vec<Vec<Operation>> = std::thread::scope(|scope| {
        let start = |(index, mut connection)| {
            let mut generator = Generator {
                rng: SeededRng::new(seed.wrapping_add(index as u64 * 1_000_003)),
                connection: index,
                value_count: 0,
            };
            let run = move |_| run_pipeline(&mut connection, generator.pipeline());
            scope.spawn(move || (0..pipeline_count).flat_map(run).collect())
        };
        let threads = Vec::from_iter(connections.into_iter().enumerate().map(start));
        threads.into_iter().map(|one| one.join().unwrap()).collect()
    });
    let has_published = |one: &&Operation| {
        one.reply != Value::Nil && one.lines.iter().any(|line| line.starts_with("PUBLISH"))
    };
    let published = connections.iter().flatten().filter(has_published);
    let messages = published.map(|_| subscriber.reply().unwrap().elements()[2].text());
    let messages = messages.collect();
    assert_eq!(
        subscriber.run("UNSUBSCRIBE").elements()[0].text(),
        "unsubscribe"
    );
    assert_eq!(subscriber.run("FLUSHALL"), ok());
    History {
        connections,
        messages,
    }
}
