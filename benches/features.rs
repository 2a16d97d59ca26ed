//! Times the features that `cargo compare` has no peer for, each at a usual size and at ten times that.
//!
//! Three servers with default settings run in this process, and a `Client` reaches them over loopback. Each figure is
//! the median of [`ROUNDS`] runs. An argument selects the cases whose names contain it.

#![expect(clippy::print_stdout, reason = "the table is the result")]

use std::{
    collections::BTreeMap,
    env, fs,
    io::Write as _,
    net::TcpListener,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate::{Change, Client, Replicated, Server, admin::Admin};
use quorate_benches::Failure;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

const ROUNDS: usize = 5;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs once at the given size, and returns the time per item.
type Case = fn(&Cluster, u32) -> Result<Duration, Failure>;

/// Each case with its usual size.
const CASES: &[(&str, u32, Case)] = &[
    ("put, by puts in flight", 1_000, |cluster, count| pipeline(&cluster.client, count, |_| true)),
    ("get, by gets in flight", 1_000, |cluster, count| pipeline(&cluster.client, count, |_| false)),
    ("ordered put, by puts in flight", 1_000, |it, count| pipeline(&it.client.ordered(), count, |_| true)),
    ("ordered get, by gets in flight", 1_000, |it, count| pipeline(&it.client.ordered(), count, |_| false)),
    ("ordered put or get, by handles", 100, ordered_handles),
    ("feed: put, by subscribers", 10, feed),
    ("watch: until all see a put, by watches", 100, watches),
    ("watch: put, by watches of other keys", 1_000, idle_watches),
    ("backup: MB, by MB", 10, backup),
    ("backup baseline: MB written to a file, by MB", 10, plain_file),
    ("large put and get of Bytes, by kB", 100, |it, kb| {
        large(it, &Value::Bytes(vec![7; kb as usize * 1_000].into()))
    }),
    ("large put and get of String, by kB", 100, |it, kb| {
        large(it, &Value::Text("v".repeat(kb as usize * 1_000)))
    }),
    ("large put and get of Vec<u8>, by kB", 100, |it, kb| {
        large(it, &Value::List(vec![7; kb as usize * 1_000]))
    }),
    ("large put and get of structs, by kB", 100, |it, kb| {
        large(it, &Value::Rows((0..kb * 20).map(Row::new).collect()))
    }),
];

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Value {
    Number(u32),
    Bytes(Bytes),
    Text(String),
    List(Vec<u8>),
    Rows(Vec<Row>),
}

/// Takes about 50 bytes when encoded.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Row {
    id: u32,
    name: String,
    balance: f64,
}

impl Row {
    fn new(id: u32) -> Self {
        Self { id, name: format!("customer {id:08}"), balance: f64::from(id) / 3.0 }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Store(BTreeMap<u32, Value>);

impl Replicated for Store {
    type Command = (u32, Value);
    type Reply = ();
    type Query = u32;
    type Answer = Option<Value>;

    fn apply(&mut self, (key, value): (u32, Value)) {
        self.0.insert(key, value);
    }

    fn query(&self, key: u32) -> Option<Value> {
        self.0.get(&key).cloned()
    }
}

struct Cluster {
    client: Client<Store>,
    admin: Admin,
    servers: Vec<Server<Store>>,
    directory: TempDir,
}

impl Cluster {
    fn start() -> Result<Self, Failure> {
        let directory = TempDir::new_in(option_env!("CARGO_TARGET_TMPDIR").unwrap_or("."))?;
        let ports = (0..3).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        let addresses = ports.into_iter().map(|port| port.local_addr().map(|address| address.to_string()));
        let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
        let start = |(number, address): (usize, &String)| {
            let server = Server::builder(directory.path().join(number.to_string()));
            let server = server.listen(address).cluster(&addresses);
            let server = server.logger(slog::Logger::root(slog::Discard, slog::o!()));
            thread::spawn(|| server.start(Store::default()))
        };
        let mut servers = Vec::new();
        for starting in addresses.iter().enumerate().map(start).collect::<Vec<_>>() {
            servers.push(starting.join().map_err(|_| "a server panicked")??);
        }
        let client = Client::new(&addresses);
        client.call((0, Value::Number(0)))?;
        Ok(Self { client, admin: Admin::builder(&addresses).build(), servers, directory })
    }
}

/// Submits `count` requests at once, and waits for them. Returns the time per request.
fn pipeline(group: &Client<Store>, count: u32, is_put: fn(u32) -> bool) -> Result<Duration, Failure> {
    pipeline_over(std::slice::from_ref(group), count, is_put)
}

/// Like [`pipeline`], with `count` requests on each handle.
fn pipeline_over(
    handles: &[Client<Store>],
    count: u32,
    is_put: fn(u32) -> bool,
) -> Result<Duration, Failure> {
    let begin = Instant::now();
    let mut puts = Vec::new();
    let mut gets = Vec::new();
    for number in 0..count {
        for handle in handles {
            if is_put(number) {
                puts.push(handle.call_async((0, Value::Number(number))));
            } else {
                gets.push(handle.query_async(0));
            }
        }
    }
    puts.iter_mut().try_for_each(|put| put.wait(TIMEOUT))?;
    gets.iter_mut().try_for_each(|get| get.wait(TIMEOUT).map(drop))?;
    Ok(begin.elapsed() / u32::try_from(puts.len() + gets.len())?)
}

fn ordered_handles(cluster: &Cluster, count: u32) -> Result<Duration, Failure> {
    let handles: Vec<_> = (0..count).map(|_| cluster.client.ordered()).collect();
    pipeline_over(&handles, 20, |number| number % 2 == 0)
}

/// Returns the time per put, until each subscriber's thread has seen them all.
fn feed(cluster: &Cluster, subscribers: u32) -> Result<Duration, Failure> {
    const PUTS: u32 = 10_000;
    let mut threads = Vec::new();
    for _ in 0..subscribers {
        let ((), feed) = cluster.servers[0].subscribe(|_| ())?;
        let puts = feed.filter(|change| matches!(change, Ok(Change::Applied { .. } | Change::Gap)));
        threads.push(thread::spawn(|| puts.take(PUTS as usize).all(|it| !matches!(it, Ok(Change::Gap)))));
    }
    let begin = Instant::now();
    pipeline(&cluster.client, PUTS, |_| true)?;
    let has_all = threads.into_iter().all(|thread| thread.join().unwrap_or(false));
    if has_all { Ok(begin.elapsed() / PUTS) } else { Err("a feed has a gap".into()) }
}

/// Starts watches of an absent key, and lets them reach a server.
fn watch(cluster: &Cluster, key: u32, count: u32) -> Result<Vec<quorate::Pending<Option<Value>>>, Failure> {
    let seen = cluster.client.query(key)?;
    let watches = (0..count).map(|_| cluster.client.watch_async(key, &seen)).collect();
    thread::sleep(Duration::from_millis(500));
    Ok(watches)
}

fn watches(cluster: &Cluster, count: u32) -> Result<Duration, Failure> {
    cluster.client.call((1, Value::Number(0)))?;
    let mut watches = watch(cluster, 1, count)?;
    let begin = Instant::now();
    cluster.client.call((1, Value::Number(1)))?;
    watches.iter_mut().try_for_each(|watch| watch.wait(TIMEOUT).map(drop))?;
    Ok(begin.elapsed())
}

/// Returns the time of one put at a time.
fn idle_watches(cluster: &Cluster, count: u32) -> Result<Duration, Failure> {
    const PUTS: u32 = 300;
    let _watches = watch(cluster, 1, count)?;
    let begin = Instant::now();
    (0..PUTS).try_for_each(|number| cluster.client.call((0, Value::Number(number))))?;
    Ok(begin.elapsed() / PUTS)
}

fn backup(cluster: &Cluster, megabytes: u32) -> Result<Duration, Failure> {
    let keys = megabytes * 1_000;
    if cluster.client.query(keys)?.is_none() {
        let put = |key| cluster.client.call_async((key, Value::Text("v".repeat(1_000))));
        (1..=keys).map(put).collect::<Vec<_>>().iter_mut().try_for_each(|put| put.wait(TIMEOUT))?;
    }
    let begin = Instant::now();
    cluster.admin.backup(cluster.directory.path().join("backup")).wait(TIMEOUT)?;
    Ok(begin.elapsed() / megabytes)
}

fn plain_file(cluster: &Cluster, megabytes: u32) -> Result<Duration, Failure> {
    let megabyte = vec![7; 1_000_000];
    let begin = Instant::now();
    let mut file = fs::File::create(cluster.directory.path().join("plain"))?;
    (0..megabytes).try_for_each(|_| file.write_all(&megabyte))?;
    file.sync_all()?;
    Ok(begin.elapsed() / megabytes)
}

/// Returns the time to put a value and get it back.
fn large(cluster: &Cluster, value: &Value) -> Result<Duration, Failure> {
    const CALLS: u32 = 10;
    let command = (0, value.clone());
    let begin = Instant::now();
    for _ in 0..CALLS {
        cluster.client.call(&command)?;
        if cluster.client.query(0)?.as_ref() != Some(value) {
            return Err("a value has changed".into());
        }
    }
    Ok(begin.elapsed() / CALLS)
}

fn main() -> Result<(), Failure> {
    let filter = env::args().skip(1).find(|argument| !argument.starts_with('-')).unwrap_or_default();
    println!("{:48}{:>8}{:>12}{:>16}", "µs per", "size", "at size", "at 10 × size");
    for &(name, size, case) in CASES.iter().filter(|(name, ..)| name.contains(&filter)) {
        let median = |size| -> Result<f64, Failure> {
            let cluster = Cluster::start()?;
            let mut times = (0..ROUNDS).map(|_| case(&cluster, size)).collect::<Result<Vec<_>, _>>()?;
            times.sort_unstable();
            Ok(times[ROUNDS / 2].as_secs_f64() * 1e6)
        };
        println!("{name:48}{size:>8}{:>12.1}{:>16.1}", median(size)?, median(10 * size)?);
    }
    Ok(())
}
