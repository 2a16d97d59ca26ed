//! The example's program in real processes.

use std::{
    collections::BTreeSet,
    env,
    io::Write as _,
    net::{Ipv4Addr, TcpListener},
    path::Path,
    process::{self, Child, Stdio},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use quorate::{
    Client,
    admin::Admin,
    typed::{OnDisk, OnDiskStateMachine as _},
};
use quorate_simulator::Random;
use sqlite_example::{Command, Database, Sql, Value};

use crate::{execute, text};

pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// A server's process. Dropping it is `kill -9`.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Ends the writers when it is dropped, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn program() -> process::Command {
    process::Command::new(env!("CARGO_BIN_EXE_sqlite-example"))
}

/// Returns free addresses. On Linux they are on an IP address of this process, so no other one takes them after a kill.
fn addresses() -> [String; 3] {
    let [.., high, low] = process::id().to_be_bytes();
    let ip =
        if cfg!(target_os = "linux") { Ipv4Addr::new(127, high | 0x80, low, 1) } else { Ipv4Addr::LOCALHOST };
    [(); 3]
        .map(|()| TcpListener::bind((ip, 0)).unwrap())
        .map(|listener| listener.local_addr().unwrap().to_string())
}

fn start(data: &Path, addresses: &[String], at: usize) -> Process {
    let mut server = program();
    server.arg("server").arg(data.join(at.to_string())).args([&addresses[at], &addresses.join(",")]);
    let log = std::fs::File::options().create(true).append(true).open(data.join(format!("{at}.log")));
    Process(server.stderr(log.unwrap()).spawn().unwrap())
}

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < PATIENCE, "waited in vain until {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

/// Inserts rows until it is stopped, and returns their numbers. Some commands fail at their commit.
fn write(addresses: &[String], writer: i64, written: &AtomicU64, is_over: &AtomicBool) -> Vec<i64> {
    let client = Client::<OnDisk<Database>>::builder(addresses).timeout(PATIENCE).connect();
    let numbers = (0..).map(|number| 10 * number + writer).take_while(|_| !is_over.load(Ordering::Relaxed));
    let insert = |number: &i64| {
        let parent = if number % 7 == 0 { -1 } else { 1 };
        let sql = Sql::new(
            "INSERT INTO rows (number, parent) VALUES (?, ?)",
            [*number, parent].map(Value::Integer),
        );
        let reply = client.call(Command::Execute(sql)).unwrap();
        assert_eq!(reply.is_ok(), parent == 1, "{reply:?}");
        written.fetch_add(1, Ordering::Relaxed);
        reply.is_ok()
    };
    numbers.filter(insert).collect()
}

/// Checks that the databases of the stopped servers are intact and equal, and have exactly these rows.
fn check_databases(data: &Path, acknowledged: &BTreeSet<i64>) {
    let expected = acknowledged.iter().map(i64::to_string).collect::<Vec<_>>().join(" ");
    let digests = [0, 1, 2].map(|at| {
        let mut states =
            std::fs::read_dir(data.join(format!("{at}/states"))).unwrap().map(|entry| entry.unwrap().path());
        let view = Database::open(&states.find(|path| path.is_dir()).unwrap()).unwrap().view().unwrap();
        let query = |sql| text(Database::query(&view, &execute(sql)).unwrap().unwrap());
        assert_eq!(query("PRAGMA integrity_check"), "ok");
        assert!(query("SELECT number FROM rows ORDER BY number") == expected, "server {at} has other rows");
        Database::digest(&view).unwrap()
    });
    assert!(digests.iter().all(|digest| *digest == digests[0]));
}

/// `QUORATE_ROUNDS` sets the number of kills, and `QUORATE_SEED` which servers they hit.
#[test]
fn no_acknowledged_row_is_lost_or_doubled_when_servers_are_killed() {
    let number = |name, default| env::var(name).map_or(default, |number| number.parse().unwrap());
    let (rounds, seed) = (number("QUORATE_ROUNDS", 3), number("QUORATE_SEED", 1));
    println!(
        "again: QUORATE_SEED={seed} QUORATE_ROUNDS={rounds} cargo test --manifest-path examples/sqlite/Cargo.toml killed"
    );
    let (data, addresses, mut random) =
        (tempfile::tempdir().unwrap(), addresses(), Random::new(seed, "kills"));
    let mut servers = [0, 1, 2].map(|at| Some(start(data.path(), &addresses, at)));
    let client = Client::<OnDisk<Database>>::builder(&addresses).timeout(PATIENCE).connect();
    let schema = "CREATE TABLE parents (id INTEGER PRIMARY KEY); INSERT INTO parents VALUES (1);
        CREATE TABLE rows (number, parent REFERENCES parents DEFERRABLE INITIALLY DEFERRED,
            at DEFAULT (time('subsec')), filler DEFAULT (randomblob(300)));
        CREATE INDEX by_filler ON rows (filler)";
    client.call(Command::Migrate("schema".to_owned(), Sql::new(schema, []))).unwrap().unwrap();

    let (written, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let acknowledged: BTreeSet<i64> = thread::scope(|scope| {
        let (stop, addresses, written, is_over) = (Stop(&is_over), &addresses, &written, &is_over);
        let writers =
            [0, 1, 2, 3].map(|writer| scope.spawn(move || write(addresses, writer, written, is_over)));
        for round in 0..rounds {
            let goal = written.load(Ordering::Relaxed) + 20 + random.below(200);
            wait_until("rows are written", || written.load(Ordering::Relaxed) >= goal);
            // One server, a majority, or all of them.
            let first = random.index(3);
            let killed: Vec<_> = (0..=round as usize % 3).map(|next| (first + next) % 3).collect();
            for at in &killed {
                assert!(
                    servers[*at].take().unwrap().0.try_wait().unwrap().is_none(),
                    "a server has ended by itself"
                );
            }
            thread::sleep(random.duration(Duration::ZERO, Duration::from_millis(300)));
            killed.into_iter().for_each(|at| servers[at] = Some(start(data.path(), addresses, at)));
        }
        drop(stop);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });

    let admin = Admin::builder(&addresses).connect();
    wait_until("all three replicas have equal digests", || {
        let Ok(comparisons) = admin.verify() else { return false };
        assert!(!comparisons[0].differs(), "{}", comparisons[0]);
        comparisons[0].states.first().is_some_and(|equal| equal.len() == 3)
    });
    let prompt = program()
        .args(["prompt", &addresses.join(",")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    writeln!(prompt.stdin.as_ref().unwrap(), "SELECT count(*), 'rows' FROM rows\nCREATE TABLE rows (x)")
        .unwrap();
    let shown = String::from_utf8(prompt.wait_with_output().unwrap().stdout).unwrap();
    assert!(
        shown.starts_with(&format!("{}|rows\nerror: table rows already exists", acknowledged.len())),
        "{shown}"
    );

    drop(servers);
    check_databases(data.path(), &acknowledged);
    println!("{} rows after {rounds} rounds", acknowledged.len());
}
