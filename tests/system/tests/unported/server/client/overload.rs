//! Tests servers with clients that ask for too much.

use std::sync::{Arc, atomic::AtomicUsize};

use bytes::Bytes;
use quorate::{
    GroupId,
    internals::{
        Load, RawClient, Verdict,
        sessions::{SessionCommand, SessionOptions},
    },
    server::ServerConfig,
    transport::tcp::TcpOptions,
    typed::CallError,
};

use super::{repeated::proposal, *};

const MIB: usize = 1 << 20;

/// The number of requests that each greedy connection sends.
const BURST: usize = 256;

/// A state whose commands and queries cost what the caller asks for.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Costly {
    commands: usize,
    ballast: Bytes,
    /// The number of commands and queries that have run on this server.
    #[serde(skip)]
    runs: Arc<AtomicUsize>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Cost {
    reply_bytes: usize,
    millis: u64,
}

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
struct Receipt {
    commands: usize,
    runs: usize,
    padding: Bytes,
}

impl Replicated for Costly {
    type Command = Cost;
    type Reply = Receipt;

    fn apply(&mut self, cost: Cost) -> Receipt {
        self.commands += 1;
        self.query(&cost).unwrap()
    }

    fn query(&self, cost: &Cost) -> Option<Receipt> {
        thread::sleep(Duration::from_millis(cost.millis));
        let runs = self.runs.fetch_add(1, Ordering::Relaxed);
        Some(Receipt { commands: self.commands, runs, padding: vec![0; cost.reply_bytes].into() })
    }
}

impl Cost {
    const FREE: Self = Self::bytes(0);

    const fn bytes(reply_bytes: usize) -> Self {
        Self { reply_bytes, millis: 0 }
    }
}

/// A server without a secret, and a modest client.
struct Setup {
    server: Server<Costly>,
    modest: Client<Costly>,
    address: String,
    runs: Arc<AtomicUsize>,
    _data: tempfile::TempDir,
}

fn builder(data: &Path, address: &str, change: impl FnOnce(&mut ServerConfig)) -> ServerBuilder<Costly> {
    let builder = Server::open(directory(data, address)).listen(address).timeout(PATIENCE);
    builder.configure(change).configure(|config| {
        (config.disk.segment_bytes, config.verify_interval) = (1 << 20, None);
        config.tcp.overrides.max_backoff = Duration::from_millis(200);
    })
}

impl Setup {
    fn new(state: Costly, change: impl FnOnce(&mut ServerConfig)) -> Self {
        let (data, [address], runs) =
            (tempfile::tempdir().unwrap(), free_addresses(), Arc::clone(&state.runs));
        let server = builder(data.path(), &address, change).start(state).unwrap().with_timeout(PATIENCE);
        let modest = Client::builder([&address]).timeout(PATIENCE).connect();
        modest.call(Cost::FREE).unwrap();
        Self { server, modest, address, runs, _data: data }
    }

    fn runs(&self) -> usize {
        self.runs.load(Ordering::Relaxed)
    }
}

/// Sends a burst of requests on a new connection.
fn burst(address: &str, group: GroupId, load: Load, cost: Cost) -> RawClient {
    let mut connection = RawClient::connect(address, &TcpOptions::default(), PATIENCE).unwrap();
    connection.send_load(group, load, &quorate::typed::encode(&cost).unwrap(), BURST).unwrap();
    connection
}

/// Returns the value of the first line of a server's metrics that has this name and this label.
fn metric(server: &Server<Costly>, name: &str, label: &str) -> usize {
    let page = server.metrics().render();
    let line = page.lines().find(|line| line.starts_with(name) && line.contains(label)).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

fn held(server: &Server<Costly>) -> usize {
    metric(server, "quorate_client_bytes", "")
}

#[test]
fn h12_clients_that_do_not_read_large_replies_hold_only_their_budget() {
    let state = Costly { ballast: vec![0; MIB].into(), ..Costly::default() };
    let setup = Setup::new(state, |config| config.max_client_bytes = 8 * MIB);
    for load in [Load::Query, Load::Command, Load::Watch, Load::State] {
        let before = setup.runs();
        let greedy = [(); 4].map(|()| burst(&setup.address, GroupId::MAIN, load, Cost::bytes(MIB)));
        wait_until("the server holds replies", || held(&setup.server) >= 2 * MIB);
        for _ in 0..5 {
            setup.modest.call(Cost::FREE).and_then(|_| setup.modest.query(Cost::FREE)).unwrap();
            // Each of up to four threads may be encoding one more.
            assert!(held(&setup.server) < (8 + 1 + 4) * MIB, "{load:?}");
        }
        // The buffers of the sockets take some replies too. A command cannot be refused because of its reply.
        assert!(
            load == Load::Command || setup.runs() - before < BURST,
            "{load:?}: {} replies",
            setup.runs() - before
        );
        drop(greedy);
        wait_until("all is released", || held(&setup.server) == 0);
    }
}

#[test]
fn a_client_that_reads_gets_all_its_replies_however_small_the_budget_is() {
    let setup = Setup::new(Costly::default(), |config| config.max_client_bytes = 1);
    let (client, cost) = (&setup.modest, Cost::bytes(40_000));
    let both = |_| (client.call_async(cost), client.query_async(cost));
    let mut commands = Vec::new();
    for (mut call, mut query) in (0..40).map(both).collect::<Vec<_>>() {
        let (call, query) = (call.wait(PATIENCE).unwrap(), query.wait(PATIENCE).unwrap());
        assert_eq!([call.padding.len(), query.padding.len()], [cost.reply_bytes; 2]);
        commands.push(call.commands);
    }
    commands.sort_unstable();
    assert!(commands.into_iter().eq(2..=41), "each command has taken effect once");
}

#[test]
fn a_client_that_does_not_read_is_disconnected_when_another_one_needs_its_memory() {
    let setup = Setup::new(Costly::default(), |config| config.max_client_bytes = MIB);
    let _greedy = burst(&setup.address, GroupId::MAIN, Load::Query, Cost::bytes(2 * MIB));
    wait_until("the server has closed the connection", || {
        assert_eq!(setup.modest.query(Cost::bytes(100_000)).unwrap().padding.len(), 100_000);
        metric(&setup.server, "quorate_client_throttles", "disconnected") > 0
    });
}

#[test]
fn batches_keep_their_order_and_their_replies_with_a_small_window_and_small_messages() {
    let setup = Setup::new(Costly::default(), |config| {
        (config.raft.max_entry_bytes, config.tcp.max_message_bytes) = (MIB, 2 * MIB);
        config.max_client_commands = 16;
    });
    let cost = Cost::bytes(MIB / 2);
    let calls: Vec<_> = (0..100).map(|_| setup.modest.call_async(cost)).collect();
    assert!(calls.into_iter().map(|mut call| call.wait(PATIENCE).unwrap().commands).eq(2..=101));
    let queries: Vec<_> = (0..100).map(|_| setup.modest.query_async(cost)).collect();
    assert!(
        queries.into_iter().all(|mut query| query.wait(PATIENCE).unwrap().padding.len() == cost.reply_bytes)
    );
    assert_eq!(metric(&setup.server, "quorate_client_throttles", "reply_dropped"), 0);
}

#[test]
fn h16_a_client_whose_session_was_displaced_by_others_opens_a_new_one() {
    const SESSIONS_MAX: u64 = 32_768;
    let setup = Setup::new(Costly::default(), |_| {});
    let mut greedy = RawClient::connect(&setup.address, &TcpOptions::default(), PATIENCE).unwrap();
    let open = proposal(
        GroupId::MAIN,
        &SessionCommand::Open { nonce: 0, options: SessionOptions::default() }.encode(),
    );
    for _ in 0..SESSIONS_MAX / 256 {
        (0..256).for_each(|_| greedy.send(0, &open).unwrap());
        (0..256).for_each(|_| assert!(greedy.receive_load().unwrap()));
    }
    let runs = setup.runs();
    setup.modest.call(Cost::FREE).unwrap();
    assert_eq!(setup.runs(), runs + 1);
    wait_until("the modest client has lost its session, and displaced another", || {
        setup
            .server
            .status()
            .unwrap()
            .session_usage
            .is_some_and(|usage| usage.sessions == SESSIONS_MAX && usage.evictions >= 2)
    });
}

#[test]
fn h13_the_loop_ticks_while_its_state_machine_has_a_backlog() {
    let setup = Setup::new(Costly::default(), |config| config.node.tick = Duration::from_millis(10));
    // The loop is held up by the first command, and then finds all others at once.
    let cost = |millis| Cost { reply_bytes: 0, millis };
    let calls: Vec<_> =
        [200].into_iter().chain([10; 40]).map(|millis| setup.server.call_async(cost(millis))).collect();
    let before = setup.server.status().unwrap().counters.ticks;
    calls.into_iter().for_each(|mut call| drop(call.wait(PATIENCE).unwrap()));
    assert!(setup.server.status().unwrap().counters.ticks - before >= 15);
}

#[test]
fn an_operator_is_served_when_greedy_clients_have_all_connections() {
    let setup = Setup::new(Costly::default(), |config| config.max_clients = Some(12));
    let cost = Cost { reply_bytes: 0, millis: 20 };
    let begin = |_| {
        let mut connection = burst(&setup.address, GroupId::MAIN, Load::Query, cost);
        connection.receive_load().unwrap();
        connection
    };
    let _greedy: Vec<_> = (0..12).map(begin).collect();
    let mut operator = RawClient::connect(&setup.address, &TcpOptions::default(), PATIENCE).unwrap();
    operator.send(0, &[1, 2, 0]).unwrap();
    assert!(
        matches!(operator.receive().unwrap().1, Verdict::Served(response) if response.starts_with("Value"))
    );
}

#[test]
fn h14_a_reply_that_is_too_large_says_that_its_command_was_applied() {
    let (setup, cost) = (Setup::new(Costly::default(), |_| {}), Cost::bytes(18_000_000));
    let error = setup.modest.call(cost).unwrap_err();
    assert!(matches!(error, CallError::ReplyNotEncoded(_)) && error.may_have_taken_effect(), "{error}");
    assert!(
        ["was applied", "max_message_bytes"].iter().all(|part| error.to_string().contains(part)),
        "{error}"
    );
    assert_eq!(setup.modest.query(Cost::FREE).unwrap().commands, 2);
    for read in [setup.modest.query(cost), setup.modest.watch(cost, &Receipt::default())] {
        let error = read.map(drop).unwrap_err();
        assert!(
            matches!(&error, CallError::ReadFailed(text) if text.contains("max_message_bytes")),
            "{error}"
        );
    }
    assert_eq!(
        setup.server.query(cost).unwrap().padding.len(),
        cost.reply_bytes,
        "a local caller needs no message"
    );
}

#[test]
fn h14_a_client_accepts_the_replies_that_its_server_may_send() {
    let setup = Setup::new(Costly::default(), |config| config.tcp.max_message_bytes = 32 * MIB);
    assert_eq!(setup.modest.call(Cost::bytes(18_000_000)).unwrap().padding.len(), 18_000_000);
}
