//! A bank ledger, replicated over three processes, that loses no money when they are killed.
//!
//! Each process is a cluster member. It moves money between accounts with a custom command, `TRANSFER`, which also
//! updates a journal that is stored as a custom value type. Meanwhile each process in turn is killed with a transfer in
//! flight, and restarted. At the end, `porcupine` checks that the history is linearizable.
//!
//! `cargo run --example ledger`

use std::error::Error;
use std::io::{BufRead, BufReader, Write, stdin};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use quorate::{Node, Reply, State};
use serde::{Deserialize, Serialize};

type AppResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

const ACCOUNT_COUNT: usize = 5;
const OPENING_BALANCE: i64 = 100;

fn main() -> AppResult<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match &args[..] {
        [number, folder, addresses @ ..] => {
            run_member(number.parse()?, Path::new(folder), addresses)
        }
        _ => run_bank(),
    }
}

/// The number and total amount of transfers.
#[derive(Default, Clone, Serialize, Deserialize)]
struct Journal {
    transfers: i64,
    /// The sum of all transferred amounts.
    moved: i64,
}

impl State for Journal {
    const NAME: &'static str = "journal";
}

/// Registers the custom type and commands. Every process must do this before its node starts.
fn register_type_and_commands() -> Result<(), quorate::Error> {
    Journal::register()?;
    quorate::Command::write("transfer", |replica, args| {
        let [_, from, to, journal, amount] = args else {
            unreachable!("the command is registered with four arguments");
        };
        let balance = replica.execute([&b"DECRBY"[..], from, amount])?;
        if balance.as_int() < Some(0) {
            replica.execute([&b"INCRBY"[..], from, amount])?;
            return Err(quorate::Error::Command("POOR there is not enough".into()));
        }
        replica.execute([&b"INCRBY"[..], to, amount])?;
        let amount: i64 = String::from_utf8_lossy(amount).parse().unwrap_or(0);
        replica.change(journal, |journal: &mut Journal| {
            journal.transfers += 1;
            journal.moved += amount;
            Reply::Int(journal.transfers)
        })
    })
    .args(4)
    .keys(1, 3)
    .summary("Moves money from one account to another.")
    .register()?;

    quorate::Command::read("balances", |replica, args| {
        let transfers = replica.look(args[1], |journal: Option<&Journal>| {
            journal.map_or(0, |journal| journal.transfers)
        })?;
        let balances = replica.execute([&[&b"MGET"[..]], &args[2..]].concat())?;
        let balances = balances.items().iter().filter_map(Reply::as_int);
        let numbers = std::iter::once(transfers).chain(balances);
        Ok(Reply::Array(numbers.map(Reply::Int).collect()))
    })
    .at_least(2)
    .keys(1, usize::MAX)
    .summary("Atomically returns the number of transfers and the balances of the accounts.")
    .register()
}

fn account_keys() -> Vec<String> {
    (0..ACCOUNT_COUNT).map(|n| format!("account:{n}")).collect()
}

/// The main function of a member process. Runs each line of stdin as a command, and prints the outcome: `done` with the
/// reply, `refused` by the command, `nothing` if it had no effect, or `unknown`.
fn run_member(number: usize, folder: &Path, addresses: &[String]) -> AppResult<()> {
    register_type_and_commands()?;
    let node = Node::builder()
        .dir(folder.join(number.to_string()))
        .address(&addresses[number])
        .peers(addresses)
        .secret("of the bank")
        .start()?;
    node.ready().wait()?;
    // The first member to get here opens all accounts atomically.
    let opening = OPENING_BALANCE.to_string();
    let open = account_keys()
        .into_iter()
        .flat_map(|name| [name, opening.clone()]);
    let open: Vec<String> = std::iter::once("MSETNX".into()).chain(open).collect();
    while let Err(error) = node.execute(&open).wait() {
        eprintln!("{number}: {error}");
    }
    println!("ready");
    for line in stdin().lock().lines() {
        let numbers = |reply: &Reply| match reply.items() {
            [] => reply.as_int().unwrap_or(0).to_string(),
            items => {
                let numbers = items.iter().filter_map(Reply::as_int);
                numbers
                    .map(|one| one.to_string())
                    .collect::<Vec<_>>()
                    .join(" ")
            }
        };
        match node.execute(line?.split(' ')).wait() {
            Ok(reply) => println!("done {}", numbers(&reply)),
            Err(quorate::Error::Command(_)) => println!("refused"),
            Err(error) if error.is_safe_to_retry() => println!("nothing"),
            Err(_) => println!("unknown"),
        }
    }
    Ok(node.stop().wait()?)
}

/// A handle to a member process.
struct Member {
    process: Child,
    stdout: BufReader<std::process::ChildStdout>,
}

impl Member {
    fn start(number: usize, folder: &Path, addresses: &[String]) -> AppResult<Member> {
        let mut process = Command::new(std::env::current_exe()?)
            .arg(number.to_string())
            .arg(folder)
            .args(addresses)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let stdout = BufReader::new(process.stdout.take().ok_or("no output")?);
        let mut member = Member { process, stdout };
        match &member.receive()?[..] {
            "ready" => Ok(member),
            other => Err(format!("process {number} says '{other}'").into()),
        }
    }

    fn send(&mut self, line: &str) -> AppResult<()> {
        let input = self.process.stdin.as_mut().ok_or("no input")?;
        Ok(input.write_all(format!("{line}\n").as_bytes())?)
    }

    fn receive(&mut self) -> AppResult<String> {
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        Ok(line.trim().into())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Fails only if the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// An operation and its result.
#[derive(Debug, Clone)]
enum LedgerOp {
    /// Source account, destination account, amount and result.
    Transfer(usize, usize, i64, TransferResult),
    /// The number of transfers, then all balances.
    Read(Vec<i64>),
}

#[derive(Debug, Clone)]
enum TransferResult {
    /// The transfer succeeded. Holds the number of transfers so far, including this one.
    Done(i64),
    InsufficientFunds,
    Unknown,
}

/// The sequential model of the ledger.
#[derive(Debug, Clone)]
struct Ledger;

impl Model for Ledger {
    /// The number of transfers, then all balances, as in [`LedgerOp::Read`].
    type State = Vec<i64>;
    type Op = LedgerOp;
    type Metadata = ();

    fn init() -> Vec<i64> {
        std::iter::once(0)
            .chain([OPENING_BALANCE; ACCOUNT_COUNT])
            .collect()
    }

    fn step(state: &Vec<i64>, op: &LedgerOp) -> (bool, Vec<i64>) {
        let (from, to, amount, result) = match op {
            LedgerOp::Read(seen) => return (seen == state, state.clone()),
            LedgerOp::Transfer(from, to, amount, result) => (from + 1, to + 1, *amount, result),
        };
        let mut next = state.clone();
        let has_funds = state[from] >= amount;
        if has_funds {
            next[0] += 1;
            next[from] -= amount;
            next[to] += amount;
        }
        let is_legal = match result {
            TransferResult::Done(number) => has_funds && *number == next[0],
            TransferResult::InsufficientFunds => !has_funds,
            TransferResult::Unknown => true,
        };
        (is_legal, next)
    }
}

/// How often each process is killed, and how many operations it runs before each kill.
const KILLS_PER_PROCESS: usize = 2;
const OPS_PER_KILL: usize = 40;

/// Sends random operations to one member process, and periodically kills and restarts it. Returns the history and the
/// running process, which the others still need for their quorum.
fn drive_member(
    number: usize,
    start: &dyn Fn() -> AppResult<Member>,
    started: Instant,
    one_at_a_time: &Mutex<()>,
) -> AppResult<(Vec<Operation<Ledger>>, Member)> {
    let (mut member, mut done) = (start()?, Vec::new());
    let read = format!("BALANCES journal {}", account_keys().join(" "));
    let mut random = number as u64 + 1;
    let mut below = |bound: usize| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (random >> 33) as usize % bound
    };
    for step in 1..=(KILLS_PER_PROCESS + 1) * OPS_PER_KILL {
        let (from, to, amount) = (below(ACCOUNT_COUNT), below(ACCOUNT_COUNT), below(60) as i64);
        let is_read = below(4) == 0 || step == (KILLS_PER_PROCESS + 1) * OPS_PER_KILL;
        let transfer = format!("TRANSFER account:{from} account:{to} journal {amount}");
        let call_time = started.elapsed().as_nanos() as i64;
        member.send(if is_read { &read } else { &transfer })?;
        let result = match step % OPS_PER_KILL {
            0 if step < KILLS_PER_PROCESS * OPS_PER_KILL + 1 => {
                let _guard = one_at_a_time
                    .lock()
                    .map_err(|_| "another thread panicked")?;
                drop(member);
                member = start()?;
                "unknown".into()
            }
            _ => member.receive()?,
        };
        let mut return_time = started.elapsed().as_nanos() as i64;
        let numbers = result
            .split(' ')
            .skip(1)
            .map(str::parse)
            .collect::<Result<Vec<i64>, _>>()?;
        let op = match result.split(' ').next() {
            Some("done") if is_read => LedgerOp::Read(numbers),
            Some("done") => LedgerOp::Transfer(from, to, amount, TransferResult::Done(numbers[0])),
            Some("refused") => {
                LedgerOp::Transfer(from, to, amount, TransferResult::InsufficientFunds)
            }
            Some("unknown") if !is_read => {
                // The transfer may still take effect.
                return_time = i64::MAX;
                LedgerOp::Transfer(from, to, amount, TransferResult::Unknown)
            }
            Some("nothing" | "unknown") => continue,
            _ => return Err(format!("process {number} says '{result}'").into()),
        };
        done.push(Operation {
            client_id: Some(number as u32),
            call_time,
            return_time,
            op,
            metadata: None,
        });
    }
    Ok((done, member))
}

fn run_bank() -> AppResult<()> {
    let folder = std::env::temp_dir().join(format!("ledger-{}", std::process::id()));
    let listeners: Vec<TcpListener> = (0..6)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<_, _>>()?;
    let ports: Vec<u16> = listeners
        .iter()
        .map(|one| one.local_addr().map(|at| at.port()))
        .collect::<Result<_, _>>()?;
    drop(listeners);
    let addresses: Vec<String> = ports
        .chunks(2)
        .map(|each| format!("127.0.0.1:{}@{}", each[0], each[1]))
        .collect();
    let (started, one_at_a_time) = (Instant::now(), Mutex::new(()));
    let results = std::thread::scope(|scope| {
        let (folder, addresses, one_at_a_time) = (&folder, &addresses, &one_at_a_time);
        let work = |number| {
            let start = move || Member::start(number, folder, addresses);
            scope.spawn(move || drive_member(number, &start, started, one_at_a_time))
        };
        let running = [0, 1, 2].map(work);
        let done = running.map(|one| one.join().map_err(|_| "a thread panicked")?);
        done.into_iter().collect::<AppResult<Vec<_>>>()
    })?;
    let (history, members): (Vec<_>, Vec<_>) = results.into_iter().unzip();
    drop(members);
    let mut history = history.concat();
    std::fs::remove_dir_all(folder)?;
    let check = |history: &[_]| check_operations_timeout(history, Duration::from_secs(60));
    println!(
        "{} operations, linearizability check: {:?}",
        history.len(),
        check(&history)
    );
    assert_eq!(check(&history), CheckResult::Ok);

    let reads = history.iter_mut().filter_map(|one| match &mut one.op {
        LedgerOp::Read(seen) => Some(seen),
        LedgerOp::Transfer(..) => None,
    });
    let mut reads: Vec<&mut Vec<i64>> = reads.collect();
    for seen in &reads {
        assert_eq!(
            seen[1..].iter().sum::<i64>(),
            OPENING_BALANCE * ACCOUNT_COUNT as i64
        );
    }
    println!("{} reads saw the correct total", reads.len());
    // The checker must detect a missing cent.
    reads[0][1] -= 1;
    assert_eq!(check(&history), CheckResult::Illegal);
    Ok(())
}
