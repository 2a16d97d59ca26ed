//! Tests server processes through a Redis client, and through sockets that send what other clients send.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed},
    thread::{self, sleep},
    time::{Duration, Instant},
};

use quorate::admin::Admin;
use redis::{Commands as _, Connection};
use rustix::net::sockopt::set_socket_linger;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Cluster {
    directory: tempfile::TempDir,
    peers: Vec<String>,
    fronts: Vec<String>,
    servers: Vec<Child>,
}

impl Cluster {
    fn new(size: usize) -> Self {
        static CLUSTERS: AtomicU8 = AtomicU8::new(1);
        // A separate loopback address keeps the ports from being taken while a server is down.
        let host = format!("127.6.3.{}:0", CLUSTERS.fetch_add(1, Relaxed));
        let ports: Vec<_> = (0..2 * size).map(|_| TcpListener::bind(&host).unwrap()).collect();
        let mut peers: Vec<_> = ports.iter().map(|port| port.local_addr().unwrap().to_string()).collect();
        let fronts = peers.split_off(size);
        Self { directory: tempfile::tempdir().unwrap(), peers, fronts, servers: Vec::new() }
    }

    fn start(size: usize) -> Self {
        let mut cluster = Self::new(size);
        cluster.servers = (0..size).map(|server| cluster.spawn(server)).collect();
        // Wait for a reply: until its `exec`, another test's child may still hold the reserved port open.
        cluster.connect(0);
        cluster
    }

    fn spawn(&self, server: usize) -> Child {
        Command::new(env!("CARGO_BIN_EXE_redis-example"))
            .args(["--redis", &self.fronts[server], "--listen", &self.peers[server]])
            .args(["--cluster", &self.peers.join(","), "--data", &server.to_string()])
            .current_dir(&self.directory)
            .stderr(Stdio::null())
            .spawn()
            .unwrap()
    }

    fn connect(&self, server: usize) -> Connection {
        let client = redis::Client::open(format!("redis://{}", self.fronts[server])).unwrap();
        eventually(|| client.get_connection().ok())
    }

    /// Connects to the first server, and sends `requests`.
    fn send(&self, requests: impl AsRef<[u8]>) -> TcpStream {
        let mut socket = TcpStream::connect(&self.fronts[0]).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_write_timeout(Some(TIMEOUT)).unwrap();
        socket.write_all(requests.as_ref()).unwrap();
        socket
    }

    /// Sends `requests`, half-closes the connection, and returns all replies.
    fn exchange(&self, requests: impl AsRef<[u8]>) -> String {
        let socket = self.send(requests);
        socket.shutdown(Shutdown::Write).unwrap();
        read_to_end(socket)
    }

    /// Sends a `BLPOP` on the empty list `key`, followed by `requests`, and waits for its first attempt.
    fn block(&self, key: &str, requests: &str) -> TcpStream {
        let () = self.connect(0).set("opens", "the session").unwrap();
        // No other entry may be mistaken for the attempt, so wait until the latest version is active.
        self.wait_for_latest_version();
        let before = self.last_index();
        let socket = self.send(resp(&[&format!("BLPOP {key} 0")]) + requests);
        eventually(|| (self.last_index() > before).then_some(()));
        socket
    }

    /// `INCRBY` waits for version 2, and a cluster switches to all the versions that it supports in one entry.
    fn wait_for_latest_version(&self) {
        self.exchange(resp(&["INCRBY version 2"]));
    }

    fn terminate(&self) {
        kill_process(Pid::from_child(&self.servers[0]), Signal::TERM).unwrap();
    }

    fn expect_exit(&mut self) {
        assert!(eventually(|| self.servers[0].try_wait().unwrap()).success());
    }

    fn last_index(&self) -> u64 {
        Admin::builder(&self.peers).build().group("main").status().unwrap().last.0
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for server in &mut self.servers {
            server.kill().unwrap();
            server.wait().unwrap();
        }
    }
}

fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out");
        sleep(Duration::from_millis(20));
    }
}

/// Encodes each request, whose words are separated by spaces, as a RESP array.
fn resp(requests: &[&str]) -> String {
    let mut pipeline = redis::pipe();
    for request in requests {
        pipeline.add_command(redis::Cmd::new()).arg(request.split(' ').collect::<Vec<_>>());
    }
    String::from_utf8(pipeline.get_packed_pipeline()).unwrap()
}

fn read_to_end(mut socket: TcpStream) -> String {
    let mut replies = String::new();
    socket.read_to_string(&mut replies).unwrap();
    replies
}

fn reset(socket: TcpStream) {
    set_socket_linger(&socket, Some(Duration::ZERO)).unwrap();
    // Closing sends no reset while a process that another test is spawning still has a copy of the socket.
    #[cfg(target_os = "linux")]
    rustix::net::connect_unspec(&socket).unwrap();
}

/// Returns a request that sets the key `large` to a value of 100 kB, and the reply to a `GET` of it.
fn large_value() -> (String, String) {
    let value = "x".repeat(100_000);
    (resp(&[&format!("SET large {value}")]), format!("$100000\r\n{value}\r\n"))
}

/// Returns 20 MB of requests, more than socket buffers hold. Each has a short reply, and costs no log entry.
fn filler() -> String {
    resp(&[&format!("UNKNOWN {}", "x".repeat(20_000))]).repeat(1_000)
}

#[test]
fn pipelined_replies_are_right_while_leaders_are_killed() {
    let mut cluster = Cluster::start(3);
    let connections = [(); 4].map(|()| cluster.connect(0));
    let is_done = &AtomicBool::new(false);
    let count_up = |key: usize, mut connection: Connection| {
        let mut pipeline = redis::pipe();
        for _ in 0..4 {
            pipeline.cmd("INCR").arg(key).cmd("INCR").arg(key).cmd("INCR").arg(key).get(key);
        }
        let mut last = 0;
        while !is_done.load(Relaxed) {
            let replies: Vec<u64> = pipeline.query(&mut connection).unwrap();
            for replies in replies.chunks(4) {
                assert_eq!(replies, [last + 1, last + 2, last + 3, last + 3]);
                last += 3;
            }
        }
        assert!(last > 0);
    };
    thread::scope(|scope| {
        for (key, connection) in connections.into_iter().enumerate() {
            scope.spawn(move || count_up(key, connection));
        }
        let admin = Admin::builder(&cluster.peers).build();
        for victim in [1, 2, 1, 2] {
            eventually(|| admin.group("main").transfer(&cluster.peers[victim]).wait(TIMEOUT).ok());
            sleep(Duration::from_millis(200));
            cluster.servers[victim].kill().unwrap();
            cluster.servers[victim].wait().unwrap();
            cluster.servers[victim] = cluster.spawn(victim);
            cluster.connect(victim);
        }
        is_done.store(true, Relaxed);
    });
}

#[test]
fn one_push_costs_at_most_four_entries_and_each_item_reaches_one_waiter() {
    let cluster = Cluster::start(3);
    let mut pushers = [0, 1, 2].map(|server| cluster.connect(server));
    for pusher in &mut pushers {
        let () = pusher.set("opens", "the session").unwrap();
    }
    // The switch to the latest version must not be counted.
    let _: u64 = pushers[0].incr("version", 2).unwrap();
    let before = cluster.last_index();
    let (popped, items) = crossbeam_channel::unbounded();
    for waiter in 0..50 {
        let mut connection = cluster.connect(waiter % 3);
        let popped = popped.clone();
        thread::spawn(move || popped.send(connection.blpop::<_, (String, u64)>("jobs", 0.0).unwrap().1));
    }
    // Other entries may come in between, so wait until the log stops growing.
    let blocked = eventually(|| {
        let last = cluster.last_index();
        sleep(Duration::from_millis(200));
        (last >= before + 50 && cluster.last_index() == last).then_some(last)
    });
    assert!(blocked <= before + 55, "blocking costs {} entries", blocked - before);
    let _: u64 = pushers[0].lpush("jobs", 0).unwrap();
    assert_eq!(items.recv_timeout(TIMEOUT), Ok(0));
    sleep(Duration::from_millis(500));
    assert!(cluster.last_index() <= blocked + 4);

    let _: u64 = pushers[1].lpush("jobs", (1..50).collect::<Vec<_>>()).unwrap();
    let mut rest: Vec<_> = (1..50).map(|_| items.recv_timeout(TIMEOUT).unwrap()).collect();
    rest.sort_unstable();
    assert!(rest.into_iter().eq(1..50));
}

#[test]
fn key_expires_unless_overwritten() {
    let cluster = Cluster::start(3);
    let mut redis = cluster.connect(0);
    for key in ["kept", "gone"] {
        redis::cmd("SET").arg(key).arg(1).arg("PX").arg(1_000).exec(&mut redis).unwrap();
    }
    let () = redis.set("kept", 2).unwrap();
    eventually(|| redis.get::<_, Option<u64>>("gone").unwrap().is_none().then_some(()));
    assert_eq!(redis.get("kept"), Ok(2));
    assert_eq!(redis.lpush::<_, _, u64>("kept", 1).unwrap_err().code(), Some("WRONGTYPE"));
    assert_eq!(redis.blpop("jobs", 0.01), Ok(None::<(String, u64)>));
}

#[test]
fn malformed_request_closes_only_its_connection() {
    let cluster = Cluster::start(1);
    let mut redis = cluster.connect(0);
    let requests = [
        "*1\r\n".repeat(1_000),
        "*1\r\n$999999999\r\n".to_owned(),
        "*1\r\n$18446744073709551615\r\n".to_owned(),
        "*1\r\n$-1\r\n".to_owned(),
        "*1\r\n$3\r\nPING\r\n".to_owned(),
        "*999999999\r\n".to_owned() + &"$0\r\n\r\n".repeat(200_000),
        "x".repeat(2 << 20),
        "SET key \"unbalanced\r\n".to_owned(),
        "SET key \"escaped\\n\"\r\n".to_owned(),
        "LPUSH key 'a' #b\r\n".to_owned(),
    ];
    for request in requests {
        let replies = read_to_end(cluster.send(request + &resp(&["SET key 1"])));
        assert!(replies.starts_with("-ERR Protocol error") && replies.lines().count() == 1, "{replies}");
    }
    assert_eq!(redis.get("key"), Ok(None::<u64>));
}

#[test]
fn pipeline_sent_before_reading_is_answered() {
    let cluster = Cluster::start(1);
    let (set, value) = large_value();
    let replies = cluster.exchange(set + &resp(&["GET large"; 200]) + &filler());
    let rest = replies.strip_prefix(&format!("+OK\r\n{}", value.repeat(200))).expect("wrong replies");
    assert_eq!(rest.lines().count(), 1_000);
}

#[test]
fn reply_buffer_overflow_disconnects_client_that_does_not_read() {
    let cluster = Cluster::start(1);
    let (set, _) = large_value();
    let mut socket = cluster.send(set + &resp(&["GET large"; 1_000]));
    let error = eventually(|| socket.write_all(filler().as_bytes()).err());
    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}");
    assert_eq!(cluster.exchange(resp(&["PING"])), "+PONG\r\n");
}

#[test]
fn reply_buffer_overflow_spares_client_that_reads() {
    let cluster = Cluster::start(1);
    let (set, value) = large_value();
    // The last command runs only after the reads, whose replies overflow the buffer.
    let socket = cluster.send(set + &resp(&["GET large"; 900]) + &resp(&["SET full 1"]));
    socket.shutdown(Shutdown::Write).unwrap();
    let mut redis = cluster.connect(0);
    eventually(|| redis.get::<_, Option<u64>>("full").unwrap());
    assert_eq!(read_to_end(socket).len(), 900 * value.len() + 2 * "+OK\r\n".len());
}

#[test]
fn half_close_gets_only_the_replies() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.exchange(""), "");
    assert_eq!(cluster.exchange(resp(&["SET key 1", "GET key"])), "+OK\r\n$1\r\n1\r\n");
    for truncated in ["*3\r\n$3\r\nSET\r\n$3\r\nkey\r\n$2\r\n2", "*3\r\n", "SET key 2"] {
        assert_eq!(cluster.exchange(resp(&["GET key"]) + truncated), "$1\r\n1\r\n");
    }
    assert_eq!(cluster.exchange(resp(&["GET key"])), "$1\r\n1\r\n");
}

#[test]
fn half_close_ends_blpop_only_if_it_blocks() {
    let cluster = Cluster::start(1);
    let replies = cluster.exchange(resp(&["LPUSH jobs 7", "BLPOP jobs 0", "BLPOP jobs 0", "SET later 1"]));
    assert_eq!(replies, ":1\r\n*2\r\n$4\r\njobs\r\n$1\r\n7\r\n");
    assert_eq!(cluster.connect(0).get("later"), Ok(None::<u64>));
}

/// Pushes an item while the only waiter's client is gone, and checks that the item stays in the list.
fn assert_item_is_kept(cluster: &Cluster, key: &str) {
    let mut redis = cluster.connect(0);
    assert_eq!(redis.lpush(key, 7), Ok(1));
    // Give the waiter the chance to take the item.
    sleep(Duration::from_millis(500));
    assert_eq!(redis.blpop(key, 0.01), Ok(Some((key.to_owned(), 7))));
}

#[test]
fn blpop_takes_no_item_after_close() {
    let cluster = Cluster::start(1);
    drop(cluster.block("jobs", ""));
    assert_item_is_kept(&cluster, "jobs");
}

#[test]
fn blpop_takes_no_item_after_reset() {
    let cluster = Cluster::start(1);
    reset(cluster.block("jobs", ""));
    assert_item_is_kept(&cluster, "jobs");
}

#[test]
fn blpop_takes_no_item_after_close_behind_unread_request() {
    let cluster = Cluster::start(1);
    let mut socket = cluster.block("jobs", "");
    socket.write_all(resp(&["PING"]).as_bytes()).unwrap();
    drop(socket);
    assert_item_is_kept(&cluster, "jobs");
}

#[test]
fn blpop_takes_no_item_if_it_starts_after_reset() {
    let cluster = Cluster::start(1);
    let server = Pid::from_child(&cluster.servers[0]);
    let mut socket = cluster.send(resp(&["LPUSH jobs 7"]));
    socket.read_exact(&mut [0; 4]).unwrap();
    kill_process(server, Signal::STOP).unwrap();
    waitpid(Some(server), WaitOptions::UNTRACED).unwrap();
    socket.write_all(resp(&["BLPOP jobs 0"]).as_bytes()).unwrap();
    reset(socket);
    kill_process(server, Signal::CONT).unwrap();
    // Give the request the chance to take the item.
    sleep(Duration::from_millis(500));
    assert_eq!(cluster.connect(0).blpop("jobs", 0.01), Ok(Some(("jobs".to_owned(), 7))));
}

#[test]
fn sigterm_answers_every_applied_command() {
    let mut cluster = Cluster::start(1);
    let (set, value) = large_value();
    // The replies to the increments are stuck behind 20 MB that the client has not read.
    let socket = cluster.send(set + &resp(&["GET large"; 200]));
    let mut sender = socket.try_clone().unwrap();
    let sender =
        thread::spawn(move || while sender.write_all(resp(&["INCR count"; 100]).as_bytes()).is_ok() {});
    let mut redis = cluster.connect(0);
    eventually(|| redis.get::<_, Option<u64>>("count").unwrap());
    cluster.terminate();
    eventually(|| TcpStream::connect(&cluster.fronts[0]).err());
    let replies = read_to_end(socket.try_clone().unwrap());
    let _already_reset = socket.shutdown(Shutdown::Both);
    sender.join().unwrap();
    cluster.expect_exit();

    let counts = replies.strip_prefix(&format!("+OK\r\n{}", value.repeat(200))).expect("replies were lost");
    cluster.servers[0] = cluster.spawn(0);
    let applied: usize = cluster.connect(0).get("count").unwrap();
    assert_eq!(counts, (1..=applied).map(|count| format!(":{count}\r\n")).collect::<String>());
}

#[test]
fn sigterm_closes_idle_and_blocked_connections_despite_stalled_ones() {
    let mut cluster = Cluster::start(1);
    let (set, _) = large_value();
    let _not_reading = cluster.send(set + &resp(&["GET large"; 200]));
    let mid_request = cluster.send("*2\r\n$3\r\nGET\r\n");
    let idle = cluster.send("");
    let blocked = cluster.block("jobs", &resp(&["PING"]));
    cluster.terminate();
    assert_eq!(read_to_end(idle), "");
    assert_eq!(read_to_end(blocked), "");
    cluster.expect_exit();
    assert_eq!(read_to_end(mid_request), "");
}

const INVALID: &str = "-ERR unknown command or invalid arguments\r\n";

/// Returns the reply to `HELLO`. `redis-cli` aborts unless its keys are bulk strings.
fn hello(header: &str, protocol: u8) -> String {
    let server = "$6\r\nserver\r\n$13\r\nredis-example\r\n$7\r\nversion\r\n$5\r\n0.1.0\r\n";
    format!("{header}\r\n{server}$5\r\nproto\r\n:{protocol}\r\n")
}

/// redis-py and ioredis start like this. They ignore errors from `CLIENT`, and only ioredis sends `INFO`.
#[test]
fn handshake_of_redis_py_and_ioredis_succeeds() {
    let cluster = Cluster::start(1);
    let requests = [
        "HELLO 3",
        "CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type internal-ip",
        "CLIENT SETINFO LIB-NAME redis-py",
        "info",
    ];
    let expected = hello("%3", 3) + INVALID + INVALID + "$11\r\nloading:0\r\n\r\n";
    assert_eq!(cluster.exchange(resp(&requests)), expected);
}

#[test]
fn hello_selects_the_encoding_of_later_nulls() {
    let cluster = Cluster::start(1);
    let nulls = resp(&["GET missing", "BLPOP missing 0.001"]);
    let steps = [
        ("HELLO", hello("*6", 2) + "$-1\r\n*-1\r\n"),
        ("HELLO 3", hello("%3", 3) + "_\r\n_\r\n"),
        ("HELLO 4", "-NOPROTO unsupported protocol version\r\n_\r\n_\r\n".to_owned()),
        ("HELLO 2 AUTH user password", INVALID.to_owned() + "_\r\n_\r\n"),
        ("HELLO", hello("%3", 3) + "_\r\n_\r\n"),
        ("HELLO 2", hello("*6", 2) + "$-1\r\n*-1\r\n"),
    ];
    let requests: String = steps.iter().map(|(request, _)| resp(&[request]) + &nulls).collect();
    let expected: String = steps.into_iter().map(|(_, replies)| replies).collect();
    let mut replies = vec![0; expected.len()];
    cluster.send(requests).read_exact(&mut replies).unwrap();
    assert_eq!(String::from_utf8(replies).unwrap(), expected);
}

#[test]
fn incrby_adds_signed_amount_without_overflow() {
    let cluster = Cluster::start(1);
    let mut redis = cluster.connect(0);
    assert_eq!(redis.incr("count", 5), Ok(5));
    assert_eq!(redis.incr("count", -7), Ok(-2));
    assert!(redis.incr::<_, _, i64>("count", i64::MIN).is_err());
    assert!(redis.incr::<_, _, i64>("count", "x").is_err());
    assert_eq!(redis.get("count"), Ok(-2));
    assert_eq!(redis.lpush("list", 1), Ok(1));
    assert_eq!(redis.incr::<_, _, i64>("list", 2).unwrap_err().code(), Some("WRONGTYPE"));
}

/// Checks the reply to each request. The expected replies are those of Redis 8.8.
#[track_caller]
fn assert_replies(cluster: &Cluster, cases: &[(&str, &str)]) {
    for (request, reply) in cases {
        assert_eq!(cluster.exchange(format!("{request}\r\n")), format!("{reply}\r\n"), "{request}");
    }
}

const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range";

/// Words of an inline command that Redis does not accept as integers.
const INVALID_INTEGERS: [&str; 14] = [
    "007",
    "+5",
    "-0",
    "00",
    "-05",
    "''",
    "' 5'",
    "'5 '",
    "-",
    "1.0",
    "1e3",
    "0x10",
    "9223372036854775808",
    "-9223372036854775809",
];

#[test]
fn integer_argument_must_be_canonical() {
    let cluster = Cluster::start(1);
    cluster.wait_for_latest_version();
    for word in INVALID_INTEGERS {
        let cases = [
            (&*format!("INCRBY key {word}"), NOT_AN_INTEGER),
            (&format!("SET key 1 EX {word}"), NOT_AN_INTEGER),
            (&format!("SET key 1 PX {word}"), NOT_AN_INTEGER),
            (&format!("HELLO {word}"), "-ERR Protocol version is not an integer or out of range"),
        ];
        assert_replies(&cluster, &cases);
    }
    let cases = [
        ("GET key", "$-1"),
        ("INCRBY key 0", ":0"),
        ("INCRBY key -9223372036854775808", ":-9223372036854775808"),
        ("INCRBY key 9223372036854775807", ":-1"),
        ("HELLO -1", "-NOPROTO unsupported protocol version"),
        ("HELLO 258", "-NOPROTO unsupported protocol version"),
    ];
    assert_replies(&cluster, &cases);
}

#[test]
fn stored_integer_must_be_canonical() {
    let cluster = Cluster::start(1);
    cluster.wait_for_latest_version();
    for word in INVALID_INTEGERS {
        let value = word.trim_matches('\'');
        let cases = [
            (&*format!("SET key {word}"), "+OK"),
            ("INCR key", NOT_AN_INTEGER),
            ("INCRBY key -1", NOT_AN_INTEGER),
            ("GET key", &format!("${}\r\n{value}", value.len())),
        ];
        assert_replies(&cluster, &cases);
    }
}

#[test]
fn increment_reports_overflow() {
    let cluster = Cluster::start(1);
    cluster.wait_for_latest_version();
    let cases = [
        ("SET key 9223372036854775807", "+OK"),
        ("INCR key", "-ERR increment or decrement would overflow"),
        ("SET key -9223372036854775808", "+OK"),
        ("INCRBY key -1", "-ERR increment or decrement would overflow"),
        ("INCR key", ":-9223372036854775807"),
    ];
    assert_replies(&cluster, &cases);
}

#[test]
fn set_validates_its_expiry() {
    let invalid_time = "-ERR invalid expire time in 'set' command";
    let cases = [
        ("SET key 1 EX 0", invalid_time),
        ("SET key 1 PX -1", invalid_time),
        ("SET key 1 EX 9223372036854775", invalid_time),
        ("SET key 1 EX 9223372036854775807", invalid_time),
        ("SET key 1 PX 9223372036854775807", invalid_time),
        ("SET key 1 EX", "-ERR syntax error"),
        ("SET key 1 XY x", "-ERR syntax error"),
        ("SET key 1 EX x y", "-ERR syntax error"),
        ("SET key 1 EX 1 PX 1", "-ERR syntax error"),
        ("SET key 1 EX 6 EX x", NOT_AN_INTEGER),
        ("GET key", "$-1"),
        ("SET key 1 EX x ex 6", "+OK"),
        ("SET key 1 EX 9000000000000000", "+OK"),
        ("SET key 1 PX 9000000000000000000", "+OK"),
    ];
    assert_replies(&Cluster::start(1), &cases);
}

#[test]
fn blpop_validates_its_timeout() {
    let cluster = Cluster::start(1);
    let popped = "*2\r\n$4\r\njobs\r\n$1\r\n7";
    let groups: [(&[&str], &str); 4] = [
        (&["007", "+5", "-0", "-0.0001", ".5", "5.", "1e3", "9e15"], popped),
        (&["''", "' 5'", "'5 '", "x", "nan"], "-ERR timeout is not a float or out of range"),
        (&["-1", "-0.002", "-inf"], "-ERR timeout is negative"),
        (&["1e16", "9223372036854775807", "inf"], "-ERR timeout is out of range"),
    ];
    cluster.exchange(format!("LPUSH jobs{}\r\n", " 7".repeat(20)));
    for (timeouts, reply) in groups {
        for timeout in timeouts {
            assert_replies(&cluster, &[(&format!("BLPOP jobs {timeout}"), reply)]);
        }
    }
}

#[test]
fn blpop_with_tiny_timeout_does_not_block_forever() {
    let cluster = Cluster::start(1);
    assert_eq!(read_to_end(cluster.send(resp(&["BLPOP jobs 1e-12", "QUIT"]))), "*-1\r\n+OK\r\n");
}

#[test]
fn ping_returns_its_message() {
    let cases = [("PING", "+PONG"), ("ping 'a b'", "$3\r\na b"), ("PING ''", "$0\r\n")];
    assert_replies(&Cluster::start(1), &cases);
}

#[test]
fn wrong_argument_count_names_the_command() {
    let cluster = Cluster::start(1);
    let wrong_counts: [(&str, &[usize]); 8] = [
        ("GET", &[0, 2]),
        ("SET", &[0, 1]),
        ("INCR", &[0, 2]),
        ("INCRBY", &[0, 1, 3]),
        ("LPUSH", &[0, 1]),
        ("BLPOP", &[0, 1]),
        ("PING", &[2]),
        ("ECHO", &[0, 2]),
    ];
    for (name, counts) in wrong_counts {
        let reply = format!("-ERR wrong number of arguments for '{}' command", name.to_lowercase());
        for count in counts {
            assert_replies(&cluster, &[(&format!("{name}{}", " 1".repeat(*count)), &reply)]);
        }
    }
    let cases = [
        ("HELLO 2 x", "-ERR Syntax error in HELLO option 'x'"),
        ("HELLO 4 x", "-NOPROTO unsupported protocol version"),
    ];
    assert_replies(&cluster, &cases);
}

#[test]
fn length_prefix_must_be_canonical() {
    let invalid_count = "-ERR Protocol error: invalid multibulk length";
    let invalid_length = "-ERR Protocol error: invalid bulk length";
    let cases = [
        ("*01\r\n$4\r\nPING", invalid_count),
        ("*+1\r\n$4\r\nPING", invalid_count),
        ("*1 \r\n$4\r\nPING", invalid_count),
        ("*-0", invalid_count),
        ("*2147483648", invalid_count),
        ("*1\r\n$04\r\nPING", invalid_length),
        ("*1\r\n$+4\r\nPING", invalid_length),
        ("*1\r\n$4 \r\nPING", invalid_length),
        ("*-1\r\nPING", "+PONG"),
    ];
    assert_replies(&Cluster::start(1), &cases);
}

/// A new cluster starts at version 1 of the state machine.
#[test]
fn incrby_one_is_pipelined_before_version_2() {
    let cluster = Cluster::start(3);
    assert_eq!(cluster.exchange(resp(&["INCRBY count 1"; 3])), ":1\r\n:2\r\n:3\r\n");
}

/// `redis-cli --pipe` sends its input, an empty line, and an `ECHO` whose reply marks the end.
#[test]
fn inline_commands_mix_with_arrays() {
    let cluster = Cluster::start(1);
    let inline = "SET a #1\\\r\n  get   a\nSET a \"b 'c'\"\r\nGET a\r\n\r\n*0\r\n";
    let replies = cluster.exchange(inline.to_owned() + &resp(&["ECHO end\r\n"]));
    assert_eq!(replies, "+OK\r\n$3\r\n#1\\\r\n+OK\r\n$5\r\nb 'c'\r\n$5\r\nend\r\n\r\n");
}

#[test]
fn http_request_runs_no_inline_command() {
    let cluster = Cluster::start(1);
    for method in ["POST", "PUT"] {
        cluster.exchange(format!("{method} / HTTP/1.1\r\nHost: localhost\r\n\r\nSET key 1\r\n"));
    }
    assert_eq!(cluster.connect(0).get("key"), Ok(None::<u64>));
}

#[test]
fn quit_closes_the_connection() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.exchange(resp(&["PING", "quit", "PING"])), "+PONG\r\n+OK\r\n");
}

/// The default pipeline of redis-py sends a transaction without waiting for the reply to `MULTI`.
#[test]
fn transaction_is_rejected_without_effect() {
    let cluster = Cluster::start(1);
    for end in ["EXEC", "discard"] {
        let replies = cluster.exchange(resp(&["MULTI", "SET key 1", end, "GET key"]));
        assert_eq!(replies, "-ERR transactions are not supported\r\n".repeat(3) + "$-1\r\n");
    }
}

/// The stored types of version 1 of the state machine. Only its log matters, so it applies nothing.
mod version_1 {
    use std::{collections::BTreeMap, time::Duration};

    use bytes::Bytes;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub struct Store {
        strings: BTreeMap<Bytes, (Bytes, Option<Duration>)>,
        lists: BTreeMap<Bytes, Vec<Bytes>>,
        deadlines: Vec<(Duration, Bytes)>,
        now: Duration,
    }

    #[derive(Serialize, Deserialize)]
    pub enum Command {
        Set { key: Bytes, value: Bytes, ttl: Option<Duration> },
        Incr(Bytes),
        Push(Bytes, Vec<Bytes>),
        Pop(Bytes),
    }

    impl quorate::Replicated for Store {
        type Command = Command;
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, _command: Command) {}

        fn query(&self, (): ()) {}
    }
}

#[test]
fn upgrade_replays_log_of_version_1() {
    use version_1::{Command, Store};

    let mut cluster = Cluster::new(1);
    let builder = quorate::Server::builder(cluster.directory.path().join("0"));
    let old = builder.listen(&cluster.peers[0]).cluster(&cluster.peers).start(Store::default()).unwrap();
    // Version 1 accepts this as an integer, so the replay must too.
    old.call(Command::Set { key: "count".into(), value: "01".into(), ttl: None }).unwrap();
    old.call(Command::Incr("count".into())).unwrap();
    old.call(Command::Push("jobs".into(), vec!["7".into(), "8".into()])).unwrap();
    old.call(Command::Pop("jobs".into())).unwrap();
    old.stop().unwrap();
    drop(old);

    cluster.servers.push(cluster.spawn(0));
    let mut redis = cluster.connect(0);
    assert_eq!(redis.blpop("jobs", 0.01), Ok(("jobs".to_owned(), 7)));
    assert_eq!(redis.incr("count", 5), Ok(7));
}
