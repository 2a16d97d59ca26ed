//! End-to-end tests that run the example binary.

use std::{
    collections::BTreeSet,
    env,
    io::Write as _,
    net::{Ipv4Addr, TcpListener},
    path::Path,
    process::{self, Child, Stdio},
    sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use quorate::{
    Client,
    admin::Admin,
    state::{OnDisk, OnDiskStateMachine as _},
    tcp::Secret,
};
use quorate_simulator::Random;
use sqlite_example::{Command, Database, Sql, Value};

use crate::query;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// A child process, killed with `SIGKILL` on drop.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Stops the writer threads on drop, even if the test panics.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(crate) fn program() -> process::Command {
    process::Command::new(env!("CARGO_BIN_EXE_sqlite-example"))
}

/// Returns free addresses. On Linux, the loopback IP is derived from the process ID, so that no other process
/// takes a killed server's port.
pub(crate) fn addresses() -> [String; 3] {
    // Tests run concurrently, so each gets its own IP address.
    static NEXT_HOST: AtomicU8 = AtomicU8::new(1);
    let host = NEXT_HOST.fetch_add(1, Ordering::Relaxed);
    let [.., high, low] = process::id().to_be_bytes();
    let ip = if cfg!(target_os = "linux") {
        Ipv4Addr::new(127, high | 0x80, low, host)
    } else {
        Ipv4Addr::LOCALHOST
    };
    [(); 3]
        .map(|()| TcpListener::bind((ip, 0)).unwrap())
        .map(|listener| listener.local_addr().unwrap().to_string())
}

pub(crate) fn start(data: &Path, addresses: &[String], at: usize) -> Process {
    start_with(data, at, &["--listen", &addresses[at], "--cluster", &addresses.join(",")])
}

pub(crate) fn start_with(data: &Path, at: usize, flags: &[&str]) -> Process {
    let mut server = program();
    server.args(["server", "--data"]).arg(data.join(at.to_string())).args(flags);
    let log = std::fs::File::options().create(true).append(true).open(data.join(format!("{at}.log")));
    Process(server.stderr(log.unwrap()).spawn().unwrap())
}

/// Pipes `input` into the prompt. Returns its stdout on success and its stderr on failure.
pub(crate) fn prompt(flags: &[&str], input: &str) -> Result<String, String> {
    let mut prompt = program();
    prompt.arg("prompt").args(flags).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let prompt = prompt.spawn().unwrap();
    prompt.stdin.as_ref().unwrap().write_all(input.as_bytes()).unwrap();
    let output = prompt.wait_with_output().unwrap();
    if output.status.success() {
        Ok(String::from_utf8(output.stdout).unwrap())
    } else {
        Err(String::from_utf8(output.stderr).unwrap())
    }
}

pub(crate) fn wait_until(what: &str, is_done: impl FnMut() -> bool) {
    wait_for(what, TIMEOUT, is_done);
}

pub(crate) fn wait_for(what: &str, timeout: Duration, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < timeout, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

fn create_schema(addresses: &[String], key_mode: &str) {
    let client = Client::<OnDisk<Database>>::builder(addresses).timeout(TIMEOUT).build();
    let schema = format!(
        "CREATE TABLE parents (id INTEGER PRIMARY KEY); INSERT INTO parents VALUES (1);
        CREATE TABLE rows (number, parent REFERENCES parents {key_mode},
            at DEFAULT (time('subsec')), filler DEFAULT (randomblob(300)));
        CREATE INDEX by_filler ON rows (filler)"
    );
    client.call(Command::Migrate("schema".to_owned(), Sql::new(schema, []))).unwrap().unwrap();
}

fn wait_for_equal_digests(addresses: &[String]) {
    let admin = Admin::builder(addresses).build();
    wait_until("all three replicas have equal digests", || {
        let Ok(comparisons) = admin.verify() else { return false };
        assert!(!comparisons[0].differs(), "{}", comparisons[0]);
        comparisons[0].states.first().is_some_and(|equal| equal.len() == 3)
    });
}

/// Inserts rows until it is stopped, and returns their numbers. Some commands violate a foreign key.
fn write(addresses: &[String], writer: i64, written: &AtomicU64, is_over: &AtomicBool) -> Vec<i64> {
    let client = Client::<OnDisk<Database>>::builder(addresses).timeout(TIMEOUT).build();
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
    let expected: Vec<_> = acknowledged.iter().map(i64::to_string).collect();
    let digests = [0, 1, 2].map(|at| {
        let mut states =
            std::fs::read_dir(data.join(format!("{at}/states"))).unwrap().map(|entry| entry.unwrap().path());
        let view = Database::open(&states.find(|path| path.is_dir()).unwrap()).unwrap().view().unwrap();
        assert_eq!(query(&view, "PRAGMA integrity_check"), "ok");
        assert_eq!(
            query(&view, "SELECT count(*) FROM rows"),
            expected.len().to_string(),
            "row count on server {at}"
        );
        // Paginate, because selecting all rows could exceed the result size limit.
        for page in expected.chunks(50_000) {
            let select = format!(
                "SELECT number FROM rows WHERE number >= {} ORDER BY number LIMIT {}",
                page[0],
                page.len()
            );
            assert!(query(&view, &select) == page.join(" "), "server {at} has unexpected rows");
        }
        Database::digest(&view).unwrap()
    });
    assert!(digests.iter().all(|digest| *digest == digests[0]));
}

#[test]
fn learner_joins_with_secret_and_replaces_server() {
    let data = tempfile::tempdir().unwrap();
    let [old, new, _] = addresses();
    let secret = Secret::generate().unwrap();
    let path = data.path().join("secret");
    std::fs::write(&path, secret.expose()).unwrap();
    let secret_flag = format!("--secret-file={}", path.display());
    let admin = Admin::builder([&old, &new]).secret(secret).build();
    let servers = || admin.status().map_or(0, |status| status.servers.len());

    let old_server = start_with(data.path(), 0, &["--listen", &old, "--cluster", &old, &secret_flag]);
    wait_until("the first server responds", || servers() == 1);
    prompt(&["--servers", &old, &secret_flag], "CREATE TABLE t AS SELECT 7;").unwrap();
    // A server that was configured to run alone rejects joins.
    drop(old_server);
    let old_server = start_with(data.path(), 0, &["--listen", &old, "--join", &new, &secret_flag]);
    let flags = ["--listen", &new, "--join", &old, "--learner", &secret_flag];
    let learner = start_with(data.path(), 1, &flags);
    wait_until("the learner responds", || servers() == 2);

    // If the server had joined as a voter, it would be promoted within this time, and the next write would
    // fail without it.
    thread::sleep(Duration::from_secs(3));
    drop(learner);
    prompt(&["--servers", &old, &secret_flag], "INSERT INTO t VALUES (8);").unwrap();

    let _new_server = start_with(data.path(), 1, &flags);
    wait_until("the learner responds again", || servers() == 2);
    admin.replace(&old, &new).wait(TIMEOUT).unwrap();
    drop(old_server);
    assert_eq!(prompt(&["--servers", &new, &secret_flag], "SELECT * FROM t;").unwrap(), "7\n8\n");
}

#[test]
fn batched_inserts_apply_exactly_once_when_servers_are_killed() {
    kill_servers("");
}

#[test]
fn deferred_key_inserts_apply_exactly_once_when_servers_are_killed() {
    kill_servers("DEFERRABLE INITIALLY DEFERRED");
}

/// Kills servers under write load. `QUORATE_ROUNDS` sets the number of rounds, and `QUORATE_SEED` determines
/// which servers are killed.
fn kill_servers(key_mode: &str) {
    let number = |name, default| env::var(name).map_or(default, |number| number.parse().unwrap());
    let (rounds, seed) = (number("QUORATE_ROUNDS", 3), number("QUORATE_SEED", 1));
    println!(
        "reproduce with: QUORATE_SEED={seed} QUORATE_ROUNDS={rounds} cargo test --manifest-path \
         examples/sqlite/Cargo.toml killed"
    );
    let (data, addresses, mut random) =
        (tempfile::tempdir().unwrap(), addresses(), Random::new(seed, "kills"));
    let mut servers = [0, 1, 2].map(|at| Some(start(data.path(), &addresses, at)));
    create_schema(&addresses, key_mode);

    let (written, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let acknowledged: BTreeSet<i64> = thread::scope(|scope| {
        let (stop, addresses, written, is_over) = (Stop(&is_over), &addresses, &written, &is_over);
        let writers = [0, 1, 2, 3, 4, 5, 6, 7]
            .map(|writer| scope.spawn(move || write(addresses, writer, written, is_over)));
        for round in 0..rounds {
            let goal = written.load(Ordering::Relaxed) + 20 + random.below(200);
            wait_until("rows are written", || written.load(Ordering::Relaxed) >= goal);
            // Kill one server, a majority, or all three.
            let first = random.index(3);
            let killed: Vec<_> = (0..=round as usize % 3).map(|next| (first + next) % 3).collect();
            for at in &killed {
                assert!(
                    servers[*at].take().unwrap().0.try_wait().unwrap().is_none(),
                    "a server exited unexpectedly"
                );
            }
            thread::sleep(random.duration(Duration::ZERO, Duration::from_millis(300)));
            for at in killed {
                servers[at] = Some(start(data.path(), addresses, at));
            }
        }
        drop(stop);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });

    wait_for_equal_digests(&addresses);
    let shown = prompt(&["--servers", &addresses.join(",")], "SELECT count(*), 'rows' FROM rows;");
    assert_eq!(shown.unwrap(), format!("{}|rows\n", acknowledged.len()));

    drop(servers);
    check_databases(data.path(), &acknowledged);
    println!("{} rows after {rounds} rounds", acknowledged.len());
}

/// `QUORATE_SECONDS` sets the duration.
#[test]
#[ignore = "saturates all cores for ten minutes"]
fn soak_with_cpu_hogs_stops_no_server_and_loses_no_row() {
    let seconds = env::var("QUORATE_SECONDS").map_or(600, |seconds| seconds.parse().unwrap());
    let hogs = 2 * thread::available_parallelism().unwrap().get();
    let data = tempfile::tempdir().unwrap();
    let addresses = addresses();
    let mut servers = [0, 1, 2].map(|at| start(data.path(), &addresses, at));
    create_schema(&addresses, "");

    let written = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let acknowledged = thread::scope(|scope| {
        let stop = Stop(&is_over);
        for _ in 0..hogs {
            scope.spawn(|| hog_cpu(&is_over));
        }
        let writer = scope.spawn(|| write(&addresses, 0, &written, &is_over));
        let started = Instant::now();
        while started.elapsed().as_secs() < seconds && !writer.is_finished() {
            thread::sleep(Duration::from_millis(200));
            assert_running(data.path(), &mut servers);
        }
        drop(stop);
        BTreeSet::from_iter(writer.join().unwrap())
    });
    assert!(!acknowledged.is_empty(), "no row was acknowledged");

    wait_for_equal_digests(&addresses);
    assert_running(data.path(), &mut servers);
    drop(servers);
    check_databases(data.path(), &acknowledged);
    let rows = acknowledged.len();
    println!("3 servers ran for {seconds} s with {hogs} CPU hogs; each has all {rows} acknowledged rows");
}

fn hog_cpu(is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        std::hint::spin_loop();
    }
}

/// Panics if a server has exited, and prints that server's log.
pub(crate) fn assert_running(data: &Path, servers: &mut [Process]) {
    for (at, Process(child)) in servers.iter_mut().enumerate() {
        let status = child.try_wait().unwrap();
        let log = data.join(format!("{at}.log"));
        assert_eq!(status, None, "server {at} exited:\n{}", std::fs::read_to_string(log).unwrap());
    }
}

#[test]
fn deleted_or_truncated_database_is_fetched_from_a_peer() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), addresses());
    let mut servers = [0, 1, 2].map(|at| Some(start(data.path(), &addresses, at)));
    create_schema(&addresses, "");
    wait_until("all logs are compacted", || {
        Admin::builder(&addresses).build().compact().is_ok_and(|all| all.iter().all(|it| it.error.is_none()))
    });
    for (at, truncates) in [(0, false), (1, true)] {
        servers[at] = None;
        let states = std::fs::read_dir(data.path().join(format!("{at}/states"))).unwrap();
        for file in states.flat_map(|state| std::fs::read_dir(state.unwrap().path())).flatten() {
            let path = file.unwrap().path();
            if truncates { std::fs::write(path, []) } else { std::fs::remove_file(path) }.unwrap();
        }
        servers[at] = Some(start(data.path(), &addresses, at));
        wait_for_equal_digests(&addresses);
        let log = std::fs::read_to_string(data.path().join(format!("{at}.log"))).unwrap();
        assert!(log.contains("is a volume not mounted?") && log.contains("was fetched from"), "{log}");
    }
}
