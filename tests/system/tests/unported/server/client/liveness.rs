//! Clients notice a server that is dead, and do not take a slow one for dead.

use std::{collections::BTreeMap, time::Instant};

use parking_lot::Mutex;
use quorate::{Group, admin::Admin, internals::RawClient, transport::tcp::TcpOptions, typed::CallError};

use super::*;
use crate::tcp::support::proxy::Proxy;

/// Longer than a client waits for a server that is silent.
const SLOW: Duration = Duration::from_secs(4);

/// How often a state machine has begun to process each word that holds it up, and whether it is released.
static HELD: Mutex<BTreeMap<String, (u32, bool)>> = Mutex::new(BTreeMap::new());

/// Blocks a state machine that processes a word which begins with `slow`, until the test releases that word.
pub(in crate::server) fn hold_up(word: &str) {
    if word.starts_with("slow") {
        HELD.lock().entry(word.to_owned()).or_default().0 += 1;
        wait_until("the word is released", || HELD.lock()[word].1);
    }
}

pub(in crate::server) fn runs(word: &str) -> u32 {
    HELD.lock().get(word).map_or(0, |held| held.0)
}

pub(in crate::server) fn release(word: &str) {
    HELD.lock().entry(word.to_owned()).or_default().1 = true;
}

fn count(word: &str) -> Command {
    Command::Count(word.to_owned())
}

fn proxy_to(address: &str) -> Proxy {
    Proxy::new(address.parse().unwrap())
}

/// Starts a group whose only replica is at `address`. Its state machine does not block a thread that others need.
fn start_group(server: &Server<Words>, name: &str, address: &str) -> Group<Words> {
    let builder = server.group(name).on([address]);
    builder.start(Words::default()).unwrap().with_timeout(PATIENCE)
}

/// Calls `wait` while another thread sends five requests a second through the client.
fn while_sending<T: Send>(client: &Client<Words>, wait: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let waiting = scope.spawn(wait);
        while !waiting.is_finished() {
            drop(client.query(count("other")));
            thread::sleep(Duration::from_millis(200));
        }
        waiting.join().unwrap()
    })
}

/// There is no other server, so only the silence on the connection shows that it is dead.
#[test]
fn a_client_that_keeps_sending_notices_a_dead_connection() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), free_addresses::<1>());
    let proxy = proxy_to(&address);
    let advertised = proxy.address.to_string();
    let _server = server(data.path(), &address).advertise(&advertised).start(Words::default()).unwrap();
    let client = client([advertised]);
    assert_eq!(client.call(add("a")).unwrap(), 1);
    proxy.stall_open();
    assert_eq!(while_sending(&client, || client.call(add("a"))).unwrap(), 2);
}

#[test]
fn a_client_that_keeps_sending_leaves_a_leader_whose_link_is_dead() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let proxies = addresses.each_ref().map(|address| proxy_to(address));
    let advertised = proxies.each_ref().map(|proxy| proxy.address.to_string());
    let builders = [0, 1, 2]
        .map(|at| server(data.path(), &addresses[at]).advertise(&advertised[at]).cluster(&advertised));
    let mut servers = Vec::from(start(builders).map(Result::unwrap));
    let old = leader(&servers);
    let client = client((0..3).map(|step| advertised[(old + step) % 3].clone()));
    assert_eq!(client.call(add("a")).unwrap(), 1);

    proxies[old].stall();
    let _old = servers.remove(old);
    let (stalled, mut call, mut query) =
        (Instant::now(), client.call_async(add("a")), client.query_async(count("b")));
    while_sending(&client, || {
        leader(&servers);
        let elected = stalled.elapsed();
        assert_eq!(call.wait(PATIENCE).unwrap(), 2);
        let called = stalled.elapsed();
        assert_eq!(query.wait(PATIENCE).unwrap(), 0);
        println!(
            "new leader after {elected:.1?}, command after {called:.1?}, read after {:.1?}",
            stalled.elapsed()
        );
    });
    proxies[old].heal();
}

/// The read blocks the leader's main loop, so the others elect a new leader. The old one still sends pongs.
#[test]
fn a_slow_read_stays_with_its_server_while_other_requests_go_to_the_new_leader() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<3>());
    let servers = cluster(data.path(), &addresses);
    let old = leader(&servers);
    let new_client = || client((0..3).map(|step| addresses[(old + step) % 3].clone()));
    let shared = new_client();
    assert_eq!(shared.call(add("a")).unwrap(), 1);
    let mut query = shared.query_async(count("slow leader"));
    wait_until("the read has begun", || query.wait(Duration::ZERO).is_err() && runs("slow leader") > 0);

    assert_eq!(shared.call(add("a")).unwrap(), 2);
    // These reads go to the old leader first, which never begins them.
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(new_client().watch(count("a"), &0).unwrap(), 2));
        assert_eq!(new_client().query(count("a")).unwrap(), 2);
    });
    release("slow leader");
    assert_eq!((query.wait(PATIENCE).unwrap(), runs("slow leader")), (0, 1));
}

#[test]
fn slow_reads_and_commands_run_once_and_succeed() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let servers = cluster(data.path(), &addresses);
    // Each request has its own group, so that all of them can be slow at the same time.
    let group = |name| servers.each_ref().map(|server| start_group(server, name, &addresses[0]));
    let [[local, _], [_, forwarded], ..] = ["local", "forwarded", "command", "read", "watch"].map(group);
    let remote = |name| client(addresses.clone()).group::<Words>(name);
    type Request<'a> = &'a (dyn Fn(&str) -> Result<u64, CallError> + Sync);
    let requests: [(&str, Request<'_>); 6] = [
        ("slow main", &|word| client(addresses.clone()).query(count(word))),
        ("slow local", &|word| local.query(count(word))),
        ("slow forwarded", &|word| forwarded.query(count(word))),
        ("slow read", &|word| remote("read").query(count(word))),
        ("slow watch", &|word| remote("watch").watch(count(word), &7)),
        ("slow command", &|word| remote("command").call(add(word))),
    ];
    thread::scope(|scope| {
        let running = requests.map(|(word, request)| (word, scope.spawn(move || request(word))));
        wait_until("all have begun", || requests.iter().all(|(word, _)| runs(word) > 0));
        thread::sleep(SLOW);
        for (word, request) in running {
            release(word);
            let reply = request.join().unwrap();
            assert_eq!((reply, runs(word)), (Ok(u64::from(word == "slow command")), 1), "{word}");
        }
    });
}

#[test]
fn large_requests_replies_and_backups_pass_a_slow_link() {
    let (data, [address, unused]) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    // Clients cannot reach the advertised address, so they stay with the proxy.
    let server = server(data.path(), &address)
        .advertise(unused)
        .start(Words::default())
        .unwrap()
        .with_timeout(PATIENCE);
    let word = "x".repeat(1 << 20);
    server.call(add(&word)).unwrap();
    // A megabyte takes more than five seconds.
    let proxies = [(); 3].map(|()| proxy_to(&address));
    proxies.iter().for_each(|proxy| proxy.delay(170));
    let through = |proxy: usize| [proxies[proxy].address.to_string()];
    let admin = Admin::builder(through(0)).secret(secret()).timeout(PATIENCE).connect();
    let mut backup = admin.backup(data.path().join("backup"));
    let (asking, reading) = (client(through(1)), client(through(2)));
    let mut query = asking.query_async(count(&word));
    assert_eq!(reading.read(|words| words.0.len()).unwrap(), 1);
    assert_eq!(query.wait(PATIENCE).unwrap(), 1);
    backup.wait(PATIENCE).unwrap();
    // The download has a connection of its own.
    assert_eq!(proxies.map(|proxy| proxy.connections()), [2, 1, 1]);
}

/// The server is not among the given ones, so it is asked after the silent one has used up the timeout.
#[test]
fn a_silent_server_does_not_make_an_admin_miss_the_others() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let _servers = cluster(data.path(), &addresses);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let given = [addresses[0].clone(), silent.local_addr().unwrap().to_string()];
    let answers_of_both = || {
        let admin = Admin::builder(&given).secret(secret()).timeout(Duration::from_millis(500)).connect();
        admin.status().is_ok_and(|status| status.servers.len() == 2)
    };
    // A busy machine may need more than one attempt.
    assert!((0..20).any(|_| answers_of_both()));
}

#[test]
fn a_server_without_a_replica_reads_behind_a_slow_command() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let servers = cluster(data.path(), &addresses);
    let [near, far] = servers.each_ref().map(|server| start_group(server, "orders", &addresses[0]));
    let mut call = near.call_async(add("slow order"));
    wait_until("the command has begun", || {
        call.wait(Duration::from_millis(100)).is_err() && runs("slow order") > 0
    });
    // The replica's server refuses this read once, because it cannot begin it.
    let mut reading = far.read_async(|words| words.0.len());
    thread::sleep(SLOW);
    release("slow order");
    assert_eq!(reading.wait(PATIENCE), Ok(1));
}

/// Its clients still reach it, and get its pongs. So only this refusal makes their reads follow the next leader.
#[test]
fn a_leader_that_is_cut_off_from_its_peers_refuses_reads_when_it_has_stepped_down() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), free_addresses::<2>());
    let [one, two] = cluster(data.path(), &addresses);
    one.admin().group("main").transfer(&addresses[0]).wait(PATIENCE).unwrap();
    let mut connection = RawClient::connect(
        &addresses[0],
        &TcpOptions { secret: Some(secret()), ..TcpOptions::default() },
        PATIENCE,
    )
    .unwrap();
    drop(two);
    wait_until("the leader has stepped down", || one.status().unwrap().core.leader.is_none());
    // The first read can never begin, so it waits for the whole timeout. The second one needs a leader.
    for (id, consistency) in [(1, &[4, 0xff, 0x7f][..]), (2, &[0])] {
        connection.send(id, &[&[1, 0, 1, 1, 1, 2], consistency, &[0]].concat()).unwrap();
    }
    assert_eq!([(); 2].map(|()| connection.receive().unwrap().0), [2, 1]);
}
