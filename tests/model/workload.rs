//! Seeded pipelines. An operation is a list of lines, whose words are separated by spaces.

pub const CONNECTIONS: usize = 4;

/// They lie in different slots, and in both halves of the slots.
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const LISTS: [&str; 2] = ["{a}list", "{b}list"];

/// Every message is published with a write to this key. Messages keep the order of the writes in its group.
const PUBLISHING_KEY: &str = "a";

pub const PASSWORD: &str = "secret";

pub const READ_SCRIPT: &str = "return(redis.call('get',KEYS[1]))";
pub const SWAP_SCRIPT: &str = "return(redis.call('set',KEYS[1],ARGV[1],'get'))";
/// The server stops it after its write, and undoes that.
pub const STOPPED_SCRIPT: &str = "redis.call('set',KEYS[1],ARGV[1])redis.call('info')";
/// It returns its own error, so its write stays.
pub const FAILING_SCRIPT: &str =
    "redis.call('set',KEYS[1],ARGV[1])return{err='OWN'..string.char(32)..'error'}";
/// `GETSET`, with the permissions that a script's calls get.
pub const GETSET_SCRIPT: &str = "return(redis.acl_check_cmd('getset',KEYS[1],'')\
    and{redis.call('getset',KEYS[1],ARGV[1])}or{{err='NOPERM'..string.char(32)..'getset'}})[1]";

// `@` stands for a key, `&` for a list, `#` for a new value and `%` for a short TTL.
const READS: [&str; 8] = [
    "GET @",
    "GET @",
    "GET @",
    "GET @",
    "GET @",
    "LLEN &",
    "MGET @ @ @",
    "EVAL_RO read 1 @",
];
const WRITES: [&str; 14] = [
    "SET @ #",
    "SET @ #",
    "SET @ #",
    "SET @ # GET",
    "SET @ # PX %",
    "PEXPIRE @ %",
    "MSET @ # @ #",
    "DEL @",
    "RPUSH & #",
    "LPOP &",
    "LPOP &",
    "EVAL swap 1 @ #",
    "EVAL stopped 1 @ #",
    "EVAL failing 1 @ #",
];

/// What a pipeline concentrates on. A race needs several operations of one kind at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mix {
    Everything,
    /// Half of the connections only write, and the others only read.
    Order,
    /// Keys are renewed, deleted and read around their deadlines.
    Expiry,
    /// A user's permission changes while it is used.
    Users,
    /// Transactions watch absent keys and publish.
    Transactions,
    /// Writes of several keys meet flushes.
    Flushes,
}

impl Mix {
    pub const ALL: [Mix; 6] = [
        Mix::Everything,
        Mix::Order,
        Mix::Expiry,
        Mix::Users,
        Mix::Transactions,
        Mix::Flushes,
    ];
}

/// What the connections of one history share.
#[derive(Clone)]
pub struct Workload {
    /// The name of the channel, and of the user whose permissions change.
    pub name: String,
    /// Leaves out the pops that a failure can undo, and flushes of other databases.
    pub has_faults: bool,
    /// Each pipeline has its own session, so it must end its watches.
    pub is_stateless: bool,
    /// Should be a few times as long as a write takes.
    pub ttl_ms_max: u64,
}

impl Workload {
    /// Creates the user, with all permissions.
    pub fn create_user(&self) -> String {
        format!("ACL SETUSER {} reset on >{PASSWORD} ~* &* +@all", self.name)
    }

    /// The user as which a connection must log in, unless that is the default one.
    pub fn user_of(&self, connection: usize) -> Option<&str> {
        (connection >= CONNECTIONS / 2).then_some(&self.name)
    }

    /// A transaction that publishes `message`.
    pub fn publish(&self, message: &str) -> Vec<String> {
        transaction([
            format!("SET {PUBLISHING_KEY} {message} GET"),
            format!("PUBLISH {} {message}", self.name),
        ])
    }

    /// `below` returns a random number below its argument.
    pub fn generator<R: FnMut(u64) -> u64>(&self, connection: usize, below: R) -> Generator<R> {
        Generator {
            workload: self.clone(),
            connection,
            below,
            value_count: 0,
            key_count: KEYS.len(),
        }
    }
}

fn transaction(queued: [String; 2]) -> Vec<String> {
    let [first, second] = queued;
    vec!["MULTI".into(), first, second, "EXEC".into()]
}

/// Draws the pipelines of one connection.
pub struct Generator<R> {
    workload: Workload,
    connection: usize,
    below: R,
    value_count: u64,
    /// How many of the keys are in use.
    key_count: usize,
}

impl<R: FnMut(u64) -> u64> Generator<R> {
    pub fn pipeline(&mut self, mix: Mix) -> Vec<Vec<String>> {
        if mix == Mix::Expiry && self.is_writer() && (self.below)(2) == 0 {
            return self.use_lock();
        }
        let length_max;
        (self.key_count, length_max) = match mix {
            Mix::Everything | Mix::Order => (KEYS.len(), 10),
            Mix::Expiry | Mix::Users | Mix::Flushes => (3, 3),
            Mix::Transactions => (2, 5),
        };
        let length = 1 + (self.below)(length_max);
        let mut pipeline = Vec::from_iter((0..length).map(|_| self.operation(mix)));
        let is_watch = |lines: &[String]| lines[0].starts_with("WATCH");
        let last = pipeline.iter().rfind(|one| one.len() > 1 || is_watch(one));
        if self.workload.is_stateless && last.is_some_and(|lines| is_watch(lines)) {
            pipeline.push(self.any_transaction());
        }
        pipeline
    }

    /// Reads every key.
    pub fn last_pipeline(&self) -> Vec<Vec<String>> {
        let lengths = LISTS.map(|list| vec![format!("LLEN {list}")]);
        [&[vec![format!("MGET {}", KEYS.join(" "))]], &lengths[..]].concat()
    }

    fn is_writer(&self) -> bool {
        self.connection.is_multiple_of(2)
    }

    /// Writes data, releases this connection's lock, and takes it again for the next time.
    fn use_lock(&mut self) -> Vec<Vec<String>> {
        let lock = KEYS[self.connection];
        let templates = [
            "SET b #".into(),
            format!("DEL {lock}"),
            format!("SET {lock} # PX %"),
        ];
        templates.map(|one| vec![self.line(&[&one])]).into()
    }

    fn operation(&mut self, mix: Mix) -> Vec<String> {
        let is_restricted = self.workload.user_of(self.connection).is_some();
        let is_writer = self.is_writer();
        let templates: &[&str] = match (mix, (self.below)(100)) {
            (Mix::Everything, 0) | (Mix::Flushes, 0..8) => &["FLUSHALL", "FLUSHDB"],
            (Mix::Everything, 1..4) => &["BLPOP & 0.005"],
            (Mix::Everything, 4..10) | (Mix::Transactions, 0..20) => &["WATCH @"],
            (Mix::Everything, 10..20) | (Mix::Transactions, 20..30) => {
                return self.any_transaction();
            }
            (Mix::Everything, 20..25) | (Mix::Transactions, 30..45) => {
                let message = self.value();
                return self.workload.publish(&message);
            }
            (Mix::Everything, 25) | (Mix::Users, 0..15) => {
                &["ACL SETUSER user -getset", "ACL SETUSER user +getset"]
            }
            (Mix::Everything, 26..30) | (Mix::Users, 15..85) if is_restricted => {
                &["GETSET @ #", "GETSET @ #", "EVAL getset 1 @ #"]
            }
            (Mix::Everything, 30..65) => &WRITES,
            (Mix::Everything | Mix::Users, _) => &READS,
            (Mix::Order, _) if is_writer => &WRITES[..3],
            (Mix::Order, _) => &READS[..7],
            (Mix::Expiry, _) if is_writer => &[
                "SET @ # PX %",
                "SET @ # PX %",
                "SET @ # PX %",
                "SET @ #",
                "DEL @",
                "DEL @",
                "PEXPIRE @ 1000000",
            ],
            (Mix::Expiry, _) => &["GET @", "MGET a b c"],
            (Mix::Transactions, _) => &["DEL @", "DEL @", "RPUSH & #", "LPOP &", "LPOP &"],
            (Mix::Flushes, _) => &["MSET a # b # c #", "MGET a b c"],
        };
        let line = self.line(templates);
        match line.split(' ').next() {
            Some("FLUSHALL") if self.workload.has_faults => vec!["FLUSHDB".into()],
            Some("LPOP" | "BLPOP") if self.workload.has_faults => {
                transaction([self.line(&["LPOP &"]), self.line(&READS)])
            }
            _ => vec![line],
        }
    }

    fn any_transaction(&mut self) -> Vec<String> {
        transaction([(); 2].map(|()| match (self.below)(2) {
            0 => self.line(&READS),
            _ => self.line(&WRITES),
        }))
    }

    fn line(&mut self, templates: &[&str]) -> String {
        let words = self.pick(templates).split(' ').map(|word| match word {
            "@" => self.pick(&KEYS[..self.key_count]).into(),
            "&" => self.pick(&LISTS).into(),
            "#" => self.value(),
            "%" => (1 + (self.below)(self.workload.ttl_ms_max)).to_string(),
            "user" => self.workload.name.clone(),
            "read" => READ_SCRIPT.into(),
            "swap" => SWAP_SCRIPT.into(),
            "getset" => GETSET_SCRIPT.into(),
            "stopped" => STOPPED_SCRIPT.into(),
            "failing" => FAILING_SCRIPT.into(),
            _ => word.into(),
        });
        Vec::from_iter(words).join(" ")
    }

    fn pick<'w>(&mut self, items: &[&'w str]) -> &'w str {
        items[(self.below)(items.len() as u64) as usize]
    }

    fn value(&mut self) -> String {
        self.value_count += 1;
        format!("{}.{}", self.connection, self.value_count)
    }
}
