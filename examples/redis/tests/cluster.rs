//! Tests three server processes through a Redis client.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed},
    thread::{self, sleep},
    time::{Duration, Instant},
};

use quorate::admin::Admin;
use redis::{Commands as _, Connection};

const TIMEOUT: Duration = Duration::from_secs(60);

struct Cluster {
    directory: tempfile::TempDir,
    peers: [String; 3],
    fronts: [String; 3],
    servers: Vec<Child>,
}

impl Cluster {
    fn start() -> Self {
        static CLUSTERS: AtomicU8 = AtomicU8::new(1);
        // A separate loopback address keeps the ports from being taken while a server is down.
        let host = format!("127.6.3.{}:0", CLUSTERS.fetch_add(1, Relaxed));
        let ports = [(); 2].map(|()| [(); 3].map(|()| TcpListener::bind(&host).unwrap()));
        let [peers, fronts] = ports.map(|ports| ports.map(|port| port.local_addr().unwrap().to_string()));
        let mut cluster =
            Self { directory: tempfile::tempdir().unwrap(), peers, fronts, servers: Vec::new() };
        cluster.servers = (0..3).map(|server| cluster.spawn(server)).collect();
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

#[test]
fn pipelined_replies_are_right_while_leaders_are_killed() {
    let mut cluster = Cluster::start();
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
    let cluster = Cluster::start();
    let mut pushers = [0, 1, 2].map(|server| cluster.connect(server));
    for pusher in &mut pushers {
        let () = pusher.set("opens", "the session").unwrap();
    }
    let before = cluster.last_index();
    let (popped, items) = crossbeam_channel::unbounded();
    for waiter in 0..50 {
        let mut connection = cluster.connect(waiter % 3);
        let popped = popped.clone();
        thread::spawn(move || popped.send(connection.blpop::<_, (String, u64)>("jobs", 0.0).unwrap().1));
    }
    eventually(|| (cluster.last_index() == before + 50).then_some(()));
    let _: u64 = pushers[0].lpush("jobs", 0).unwrap();
    assert_eq!(items.recv_timeout(TIMEOUT), Ok(0));
    sleep(Duration::from_millis(500));
    assert!(cluster.last_index() <= before + 50 + 4);

    let _: u64 = pushers[1].lpush("jobs", (1..50).collect::<Vec<_>>()).unwrap();
    let mut rest: Vec<_> = (1..50).map(|_| items.recv_timeout(TIMEOUT).unwrap()).collect();
    rest.sort_unstable();
    assert!(rest.into_iter().eq(1..50));
}

#[test]
fn keys_expire_and_a_closed_connection_takes_no_item() {
    let cluster = Cluster::start();
    let mut redis = cluster.connect(0);
    for key in ["kept", "gone"] {
        redis::cmd("SET").arg(key).arg(1).arg("PX").arg(1_000).exec(&mut redis).unwrap();
    }
    let () = redis.set("kept", 2).unwrap();
    eventually(|| redis.get::<_, Option<u64>>("gone").unwrap().is_none().then_some(()));
    assert_eq!(redis.get("kept"), Ok(2));
    assert_eq!(redis.lpush::<_, _, u64>("kept", 1).unwrap_err().code(), Some("WRONGTYPE"));
    assert_eq!(redis.blpop("jobs", 0.01), Ok(None::<(String, u64)>));

    let before = cluster.last_index();
    let mut waiter = TcpStream::connect(&cluster.fronts[0]).unwrap();
    waiter.write_all(&redis::cmd("BLPOP").arg("jobs").arg(0).get_packed_command()).unwrap();
    eventually(|| (cluster.last_index() > before).then_some(()));
    drop(waiter);
    assert_eq!(redis.lpush("jobs", 7), Ok(1));
    sleep(Duration::from_millis(200));
    assert_eq!(redis.blpop("jobs", 1.0), Ok(("jobs".to_owned(), 7)));
}

#[test]
fn malformed_request_closes_only_its_connection() {
    let cluster = Cluster::start();
    let mut redis = cluster.connect(0);
    let endless = [&b"*1\r\n$999999999\r\n"[..], &[b'x'; 1 << 20]].concat();
    for request in [&b"hello\r\n"[..], &b"*1\r\n".repeat(1_000), &endless[..1 << 20]] {
        let mut socket = TcpStream::connect(&cluster.fronts[0]).unwrap();
        socket.write_all(request).unwrap();
        let mut reply = [0; 19];
        socket.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"-ERR Protocol error");
    }
    assert_eq!(redis.get("key"), Ok(None::<u64>));
}
