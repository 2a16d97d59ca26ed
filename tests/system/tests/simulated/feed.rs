//! Tests the change feed of a local replica.

use std::{
    cell::Cell,
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate::{
    CallError, Change, Consistency, Feed, FeedError, LocalGroup, Replicated, Server,
    admin::FailureCause,
    state::{self, Commit, DatabaseError, DatabaseSnapshot, OnDisk, OnDiskStateMachine, State},
};
use quorate_simulator::os::{self, Process, fs};
use serde::{Deserialize, Serialize};

use self::Order::Push;
use crate::support::*;

/// A state machine that records all calls to its methods.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
struct Trace<const VERSION: u32 = 1> {
    calls: Vec<Call>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Call {
    Apply(Order),
    Time(Duration),
    Version(u32),
    Epoch(u64),
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
enum Order {
    /// Waits while the number is [held](Hold).
    Push(u64),
    /// Waits while "once" is [held](Hold), but only on the first replica that applies it after [`HOLDS_NEXT`] is set.
    HoldOnce,
    Panic,
    /// Replies with 1 MiB.
    Inflate,
    ReplyWithoutEncoding,
    ReplyWithoutDecoding,
    /// A [`Table`] rejects this command when it commits.
    Reject,
    /// A [`Table`] fails to commit this command.
    FailCommit,
    /// A [`Table`] fails to sync after this command.
    FailSync,
}

thread_local! {
    /// See [`Order::HoldOnce`]. All threads of a simulation share this.
    static HOLDS_NEXT: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Receipt {
    /// The number of calls so far.
    Calls(usize),
    Large(String),
    Rejected,
    #[serde(skip_serializing)]
    NotEncodable,
    #[serde(skip_deserializing)]
    NotDecodable,
}

impl<const VERSION: u32> Replicated for Trace<VERSION> {
    type Command = Order;
    type Reply = Receipt;
    type Query = ();
    type Answer = ();
    const VERSION: u32 = VERSION;

    fn apply(&mut self, order: Order) -> Receipt {
        self.calls.push(Call::Apply(order));
        match order {
            Push(number) => Hold::wait(&number.to_string()),
            Order::HoldOnce if HOLDS_NEXT.take() => Hold::wait("once"),
            Order::Panic => panic!("as ordered"),
            Order::Inflate => return Receipt::Large("x".repeat(1 << 20)),
            Order::ReplyWithoutEncoding => return Receipt::NotEncodable,
            Order::ReplyWithoutDecoding => return Receipt::NotDecodable,
            Order::HoldOnce | Order::Reject | Order::FailCommit | Order::FailSync => {}
        }
        Receipt::Calls(self.calls.len())
    }

    fn advance_time(&mut self, passed: Duration) {
        self.calls.push(Call::Time(passed));
    }

    fn begin_version(&mut self, version: u32) {
        self.calls.push(Call::Version(version));
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.calls.push(Call::Epoch(epoch));
    }

    fn query(&self, (): ()) {}
}

/// A [`Trace`] in a file, which each commit replaces.
struct Table {
    path: PathBuf,
    open: Trace,
    committed: Trace,
    metadata: BTreeMap<u32, Vec<u8>>,
}

impl Table {
    fn open(directory: &Path) -> Result<Self, DatabaseError> {
        let path = directory.join("trace");
        let (committed, metadata): (Trace, _) =
            fs::read(&path).map_or(Ok(Default::default()), |bytes| state::decode(&bytes))?;
        Ok(Self { path, open: committed.clone(), committed, metadata })
    }

    fn has_applied(&self, order: Order) -> bool {
        self.open.calls.contains(&Call::Apply(order))
    }
}

impl OnDiskStateMachine for Table {
    type Command = Order;
    type Reply = Receipt;
    type Query = ();
    type Answer = ();
    type View = Trace;
    const BATCH_COMMITS: bool = true;

    fn apply(&mut self, order: Order) -> Result<Receipt, DatabaseError> {
        Ok(self.open.apply(order))
    }

    fn needs_own_commit(&self, order: &Order) -> bool {
        *order == Order::Reject
    }

    fn advance_time(&mut self, passed: Duration) -> Result<(), DatabaseError> {
        self.open.advance_time(passed);
        Ok(())
    }

    fn commit(&mut self, key: u32, metadata: &[u8]) -> Result<Commit<Receipt>, DatabaseError> {
        if self.has_applied(Order::FailCommit) {
            return Err("FOREIGN KEY constraint failed".into());
        }
        if self.has_applied(Order::Reject) {
            self.open = self.committed.clone();
            return Ok(Commit::Rejected(Receipt::Rejected));
        }
        Hold::wait("commit");
        self.committed = self.open.clone();
        self.metadata.insert(key, metadata.to_vec());
        files::write(&self.path, &state::encode(&(self.committed.clone(), self.metadata.clone()))?);
        Ok(Commit::Done)
    }

    fn metadata(&self, key: u32) -> Result<Option<Vec<u8>>, DatabaseError> {
        Ok(self.metadata.get(&key).cloned())
    }

    fn sync(&mut self) -> Result<(), DatabaseError> {
        if self.has_applied(Order::FailSync) { Err("the disk is gone".into()) } else { Ok(()) }
    }

    fn view(&self) -> Result<Trace, DatabaseError> {
        Ok(self.committed.clone())
    }

    fn snapshot(&self) -> Result<DatabaseSnapshot, DatabaseError> {
        Err("these tests take no snapshot of a table".into())
    }

    fn query(_: &Trace, (): ()) -> Result<(), DatabaseError> {
        Ok(())
    }
}

/// A [`Trace`] in memory or on disk.
trait Traced: State<Command = Order, Reply = Receipt, View = Trace> {}

impl<S: State<Command = Order, Reply = Receipt, View = Trace>> Traced for S {}

fn in_memory() -> Server<Trace> {
    lone_server().start(Trace::default()).unwrap()
}

fn on_disk() -> Server<OnDisk<Table>> {
    lone_server().start(OnDisk::new(Table::open)).unwrap()
}

fn subscribe<S: State>(group: &LocalGroup<S>) -> Feed<S> {
    group.subscribe(|_| ()).unwrap().1
}

/// Returns the changes until the feed is silent for a second.
fn drain<S: State>(feed: &mut Feed<S>) -> Vec<Change<S>> {
    std::iter::from_fn(|| feed.next_timeout(SECOND).unwrap()).collect()
}

/// Drains the feed. Returns its commands, and `None` for each run of gaps.
fn commands<S: State>(feed: &mut Feed<S>) -> Vec<Option<S::Command>> {
    let mut commands = Vec::new();
    for change in drain(feed) {
        if let Change::Applied { command, .. } = change {
            commands.push(Some(command));
        } else if matches!(change, Change::Gap) && !matches!(commands.last(), Some(None)) {
            commands.push(None);
        }
    }
    commands
}

/// Blocks until the next command, and returns its reply. No gap may precede it.
fn next_applied<S: Traced>(feed: &mut Feed<S>) -> Result<Receipt, CallError> {
    loop {
        let change = feed.next_timeout(TIMEOUT).unwrap().expect("a command is applied");
        assert!(!matches!(change, Change::Gap));
        if let Change::Applied { reply, .. } = change {
            return reply;
        }
    }
}

/// Drains the feed into `mirror`, and checks the replies and the order of the indexes.
fn replay<S: State<Command = Order, Reply = Receipt>>(feed: &mut Feed<S>, mirror: &mut Vec<Call>) {
    let mut indexes = Vec::new();
    for change in drain(feed) {
        let (index, call) = match change {
            Change::Applied { index, command, reply } => {
                assert_eq!(reply, Ok(Receipt::Calls(mirror.len() + 1)));
                (index, Call::Apply(command))
            }
            Change::TimeAdvanced { index, passed } => (index, Call::Time(passed)),
            Change::VersionBegan { index, version } => (index, Call::Version(version)),
            Change::EpochBegan { index, epoch } => (index, Call::Epoch(epoch)),
            Change::Gap | _ => panic!("unexpected {change:?}"),
        };
        indexes.push(index);
        mirror.push(call);
    }
    assert!(indexes.is_sorted(), "{indexes:?}");
}

fn assert_mirrors<S: Traced>(group: &LocalGroup<S>, (mut mirror, mut feed): (Trace, Feed<S>)) {
    replay(&mut feed, &mut mirror.calls);
    assert_eq!(mirror, group.read(Trace::clone).unwrap());
}

/// Subscribes repeatedly while commands are applied.
fn subscribe_under_load<S: Traced>(group: &LocalGroup<S>) {
    let is_done = Arc::new(AtomicBool::new(false));
    let writers = [1, 2, 3].map(|number| {
        let group = group.clone();
        let is_done = Arc::clone(&is_done);
        spawn(move || {
            while !is_done.load(Ordering::Relaxed) {
                group.call(Push(number)).unwrap();
                sleep(MILLISECOND);
            }
        })
    });
    let mut subscriptions = Vec::new();
    for consistency in [Consistency::Linearizable, Consistency::Sequential, Consistency::Local].repeat(3) {
        sleep(5 * MILLISECOND);
        subscriptions.push(group.with_consistency(consistency).subscribe(Trace::clone).unwrap());
    }
    is_done.store(true, Ordering::Relaxed);
    for join in writers {
        join();
    }
    assert!(subscriptions[0].0.calls.len() < subscriptions[8].0.calls.len());
    for subscription in subscriptions {
        assert_mirrors(group, subscription);
    }
}

#[test]
fn feed_starts_at_the_read_under_load() {
    simulate(|| subscribe_under_load(&in_memory()));
    simulate(|| subscribe_under_load(&in_memory().with_background_reads()));
    simulate(|| subscribe_under_load(&on_disk()));
}

/// Subscribes while all read threads are busy, so that the view is taken after a further command.
fn subscribe_behind_slow_reads<S: Traced>(group: &LocalGroup<S>) {
    let hold = Hold::new("read");
    let reads = [(); 16].map(|()| group.read_async(|_| Hold::wait("read")));
    wait_until("all read threads are busy", || hold.calls() == 16);
    let mut subscription = group.subscribe_async(Trace::clone);
    sleep(100 * MILLISECOND);
    group.call(Push(1)).unwrap();
    drop((hold, reads));
    let subscription = subscription.wait(TIMEOUT).unwrap();
    assert!(subscription.0.calls.contains(&Call::Apply(Push(1))));
    group.call(Push(2)).unwrap();
    assert_mirrors(group, subscription);
}

#[test]
fn feed_starts_at_a_view_that_is_taken_late() {
    simulate(|| subscribe_behind_slow_reads(&in_memory().with_background_reads()));
    simulate(|| subscribe_behind_slow_reads(&on_disk()));
}

#[test]
fn command_is_published_only_after_its_commit() {
    simulate(|| {
        let server = on_disk();
        server.call(Push(0)).unwrap();
        let mut feed = subscribe(&server);
        let hold = Hold::new("commit");
        let _call = server.call_async(Push(1));
        assert_eq!(commands(&mut feed), []);
        assert_eq!(hold.calls(), 1);
        drop(hold);
        assert_eq!(commands(&mut feed), [Some(Push(1))]);
    });
}

#[test]
fn retried_command_is_published_once() {
    simulate(|| {
        let [address] = addresses();
        let server: Server<Trace> = server(&address).start(Trace::default()).unwrap();
        let client = client::<Trace>(&[address]);
        client.call(Push(0)).unwrap();
        let mut feed = subscribe(&server);
        let hold = Hold::new("1");
        let mut call = client.call_async(Push(1));
        wait_until("the command is being applied", || hold.calls() == 1);
        let last_index = || server.status().unwrap().core.last_index;
        sleep(SECOND / 2);
        let first_attempt = last_index();
        let host = Process::current().machine().host();
        os().reset_connections(host, host);
        wait_until("the retry is in the log", || last_index() > first_attempt);
        drop(hold);
        call.wait(TIMEOUT).unwrap();
        client.call(Push(2)).unwrap();
        assert_eq!(commands(&mut feed), [Some(Push(1)), Some(Push(2))]);
    });
}

#[test]
fn rejected_command_has_its_final_reply() {
    simulate(|| {
        let server = on_disk();
        let mut feed = subscribe(&server);
        let calls = [Push(1), Order::Reject, Push(2)].map(|order| server.call_async(order));
        let replies = calls.map(|mut call| call.wait(TIMEOUT));
        assert_eq!(replies[1], Ok(Receipt::Rejected));
        assert_eq!([(); 3].map(|()| next_applied(&mut feed)), replies);
    });
}

#[test]
fn command_with_an_unusable_reply_has_the_error_of_its_caller() {
    simulate(|| {
        let server = in_memory();
        let mut feed = subscribe(&server);
        for order in [Order::ReplyWithoutEncoding, Order::ReplyWithoutDecoding] {
            let error = server.call(order).unwrap_err();
            assert!(matches!(error, CallError::ReplyNotEncoded(_) | CallError::ReplyNotDecoded(_)));
            assert_eq!(next_applied(&mut feed), Err(error));
        }
    });
}

#[test]
fn time_versions_and_epochs_arrive_in_the_order_of_the_calls() {
    simulate(|| {
        let addresses = addresses::<3>();
        let old: [Server<Trace>; 3] = cluster_with(&addresses, |_| {});
        let upgrade = |at: usize| {
            old[at].stop().unwrap();
            let upgraded = server(&addresses[at]).start(Trace::<2>::default()).unwrap();
            upgraded.call(Push(1)).unwrap();
            upgraded
        };
        let first = upgrade(0);
        let (Trace { calls: mut mirror }, mut feed) = first.subscribe(Trace::clone).unwrap();
        let seen = mirror.len();
        let _others = [1, 2].map(upgrade);
        wait_until("version 2 has begun", || first.state_version() == Some(2));
        let epoch = first.begin_epoch(0).unwrap();
        first.call(Push(2)).unwrap();

        replay(&mut feed, &mut mirror);
        assert_eq!(mirror, first.read(Trace::clone).unwrap().calls);
        let new = &mirror[seen..];
        assert!(new.contains(&Call::Version(2)) && new.contains(&Call::Epoch(epoch)), "{new:?}");
        assert!(new.iter().any(|call| matches!(call, Call::Time(_))), "{new:?}");
    });
}

/// Halts the replica with `poison`, in one batch with an earlier command, and then skips it.
fn halt_and_skip<S: Traced>(server: &Server<S>, poison: Order) -> Vec<Option<Order>> {
    let mut feed = subscribe(server);
    server.call(Push(1)).unwrap();
    assert_eq!(commands(&mut feed), [Some(Push(1))]);

    let _calls = [Push(2), poison].map(|order| server.call_async(order));
    let failure = eventually("the command is named", || {
        server.status()?.failure.filter(|failure| failure.cause != FailureCause::BatchCommit)
    });
    assert_eq!(commands(&mut feed), [None]);
    assert!(matches!(server.subscribe(|_| ()), Err(CallError::Rejected(_))));

    server.admin().group("main").skip(failure.index).wait(TIMEOUT).unwrap();
    wait_until("the replica works", || server.read(|_| ()).is_ok());
    server.call(Push(3)).unwrap();
    commands(&mut feed)
}

#[test]
fn halted_batch_is_a_gap_and_the_restart_publishes_neither_skipped_nor_seen_commands() {
    simulate_with_panics(|| {
        assert_eq!(halt_and_skip(&in_memory(), Order::Panic), [None, Some(Push(2)), Some(Push(3))]);
    });
}

#[test]
fn batch_whose_commit_fails_is_a_gap() {
    simulate(|| {
        // The retry commits the earlier command, but in a batch that halts again, so a gap covers it.
        assert_eq!(halt_and_skip(&on_disk(), Order::FailCommit), [None, Some(Push(3))]);
    });
}

#[test]
fn slow_subscriber_gets_a_gap_and_delays_nobody() {
    simulate(|| {
        let server = in_memory();
        let mut slow = subscribe(&server);
        let mut fast = subscribe(&server);
        takes(Duration::ZERO..SECOND, || {
            for _ in 0..33 {
                server.call(Order::Inflate).unwrap();
                next_applied(&mut fast).unwrap();
            }
        });
        server.call(Push(1)).unwrap();
        // The 32nd reply did not fit.
        assert_eq!(commands(&mut slow), [None, Some(Order::Inflate), Some(Order::Inflate), Some(Push(1))]);
    });
}

#[test]
fn restored_snapshot_is_a_gap() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| {
            builder.configure(|config| {
                config.node.compact_after_bytes = 1;
                config.raft.max_log_bytes_in_memory = 0;
            })
        });
        let leader = eventually("a server leads", || servers.iter().position(|it| it.run(leads)));
        let follower = &servers[(leader + 1) % 3];
        let mut feed = follower.run(|server| subscribe(server));
        let hosts = [&servers[leader], follower].map(|it| it.process.machine().host());
        os().block(hosts[0], hosts[1]);
        os().reset_connections(hosts[0], hosts[1]);
        servers[leader].run(|server| {
            for _ in 0..100 {
                server.call(add("missed")).unwrap();
                sleep(100 * MILLISECOND);
            }
        });
        os().unblock_all();
        assert_eq!(follower.run(|server| server.query(count("missed"))), Ok(100));
        let missed = commands(&mut feed);
        assert!(missed.len() < 100 && missed.iter().any(Option::is_none));

        follower.run(|server| server.call(add("seen"))).unwrap();
        assert!(matches!(&commands(&mut feed)[..], [Some(Command::Add(word))] if word == "seen"));
        for server in &servers {
            server.process.kill();
        }
    });
}

#[test]
fn rebuilt_replica_is_a_gap() {
    simulate(|| {
        let addresses = addresses::<3>();
        let servers = cluster(&addresses);
        let named = servers.each_ref().map(|server| start_on(server, "named"));
        for group in [&*servers[0], &named[0]] {
            group.call(add("before")).unwrap();
            let mut feed = subscribe(group);
            let replica = admin(&addresses).group(group.group_name()).replica(&addresses[0]);
            replica.rebuild_from(&addresses[1]).wait(TIMEOUT).unwrap();
            group.call(add("after")).unwrap();
            assert!(matches!(&commands(&mut feed)[..], [None, Some(Command::Add(word))] if word == "after"));
        }
    });
}

/// Checks that `end` wakes a subscriber that is blocked in the iterator, which then ends with `error`.
fn assert_ends<S: State>(group: &LocalGroup<S>, error: FeedError, end: impl FnOnce()) {
    let feed = subscribe(group);
    let subscriber = os::spawn("subscriber", move || feed.filter_map(Result::err).collect::<Vec<_>>());
    sleep(SECOND);
    assert!(!subscriber.is_finished());
    end();
    wait_until("the subscriber wakes", || subscriber.is_finished());
    assert_eq!(subscriber.join(), Some(vec![error]));
}

#[test]
fn feed_ends_after_its_buffered_changes_when_the_server_stops() {
    simulate(|| {
        let server = in_memory();
        let mut feed = subscribe(&server);
        let reply = server.call(Push(1));
        assert_ends(&server, FeedError::Stopped, || server.stop().unwrap());
        assert_eq!(next_applied(&mut feed), reply);
        for _ in 0..2 {
            assert_eq!(feed.next_timeout(SECOND).unwrap_err(), FeedError::Stopped);
        }
        assert!(matches!(server.subscribe(|_| ()), Err(CallError::Rejected(_))));
    });
}

/// Reads a feed to its end on another thread. The task returns each command's reply, `None` for a gap, and the error.
fn follow<S: State>(mut feed: Feed<S>) -> os::Task<(Vec<Option<S::Reply>>, FeedError)> {
    os::spawn("subscriber", move || {
        let mut replies = Vec::new();
        loop {
            match feed.next().unwrap() {
                Ok(Change::Applied { reply, .. }) => replies.push(Some(reply.unwrap())),
                Ok(Change::Gap) => replies.push(None),
                Ok(_) => {}
                Err(error) => return (replies, error),
            }
        }
    })
}

#[test]
fn feed_has_all_commands_that_are_applied_while_the_server_stops() {
    for is_named in [false, true] {
        simulate(|| {
            let server = start_one(lone_server());
            let group = if is_named { start_on(&server, "named") } else { LocalGroup::clone(&server) };
            let prompt = follow(subscribe(&group));
            let late = subscribe(&group);
            let calls = [SLOW; 20].map(|word| group.call_async(add(word)));
            sleep(250 * MILLISECOND);
            server.stop().unwrap();
            let replies = Vec::from(calls.map(|mut call| Some(call.wait(TIMEOUT).unwrap())));
            assert_eq!(prompt.join().unwrap(), (replies.clone(), FeedError::Stopped));
            assert_eq!(follow(late).join().unwrap(), (replies, FeedError::Stopped));
        });
    }
}

#[test]
fn subscriber_can_stop_or_drop_its_server() {
    for is_dropped in [false, true] {
        simulate(|| {
            let server = start_one(lone_server());
            let mut feed = subscribe(&server);
            let _calls = [SLOW; 5].map(|word| server.call_async(add(word)));
            while !matches!(feed.next(), Some(Ok(Change::Applied { .. }))) {}
            takes(Duration::ZERO..SECOND, || if is_dropped { drop(server) } else { server.stop().unwrap() });
            assert_eq!(follow(feed).join().unwrap(), ((2..=5).map(Some).collect(), FeedError::Stopped));
        });
    }
}

/// The ways in which a replica ends. After a server's removal, no thread waits for its replicas.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Ending {
    Stop,
    RemoveServer,
    RemoveGroup,
    MoveReplica,
}

/// Ends a follower's replica while it applies a command that takes `apply_time`. Returns the replies and gaps in its
/// feed.
fn end_during_command(ending: Ending, apply_time: Duration) -> Vec<Option<Receipt>> {
    let addresses = addresses::<4>();
    let servers: [Server<Trace>; 4] = cluster_with(&addresses, |_| {});
    let groups = servers.each_ref().map(|server| {
        if ending == Ending::RemoveServer {
            return LocalGroup::clone(server);
        }
        server.group("named").on(&addresses[..3]).start(Trace::default()).unwrap()
    });
    groups[1].call(Push(0)).unwrap();
    servers[1].admin().group(groups[1].group_name()).transfer(&addresses[1]).wait(TIMEOUT).unwrap();
    let subscriber = follow(subscribe(&groups[0]));
    // A read delays this replica until the others have applied the command.
    let delay = Hold::new("read");
    let _read = groups[0].read_async(|_| Hold::wait("read"));
    wait_until("the read has started", || delay.calls() == 1);
    groups[1].call(Order::HoldOnce).unwrap();
    sleep(100 * MILLISECOND);
    let hold = Hold::new("once");
    HOLDS_NEXT.set(true);
    drop(delay);
    wait_until("the replica applies the command", || hold.calls() == 1);

    let admin = servers[1].admin();
    let (_operation, error) = match ending {
        Ending::Stop => {
            let server = servers[0].clone();
            drop(os::spawn("stop", move || server.stop()));
            (None, FeedError::Stopped)
        }
        Ending::RemoveServer => (Some(admin.remove(&addresses[0])), FeedError::Stopped),
        Ending::RemoveGroup => (Some(admin.group("named").remove()), FeedError::GroupRemoved),
        Ending::MoveReplica => {
            let replica = admin.group("named").replica(&addresses[0]);
            (Some(replica.move_to(&addresses[3])), FeedError::NoLocalReplica)
        }
    };
    sleep(apply_time);
    let has_ended = subscriber.is_finished();
    drop(hold);
    let (replies, end) = subscriber.join().unwrap();
    assert_eq!(end, error, "{ending:?}");
    assert!(has_ended || apply_time < TIMEOUT, "{ending:?}");
    replies
}

#[test]
fn feed_ends_after_the_command_in_progress() {
    for ending in [Ending::Stop, Ending::RemoveServer, Ending::RemoveGroup, Ending::MoveReplica] {
        simulate(|| {
            let replies = end_during_command(ending, 3 * SECOND);
            assert!(matches!(replies[..], [Some(_)]), "{ending:?}: {replies:?}");
        });
    }
}

#[test]
fn feed_of_a_hung_replica_ends_after_a_gap() {
    for ending in [Ending::Stop, Ending::RemoveServer, Ending::RemoveGroup, Ending::MoveReplica] {
        simulate(|| assert_eq!(end_during_command(ending, 20 * SECOND), [None], "{ending:?}"));
    }
}

#[test]
fn feed_does_not_keep_its_server_running() {
    simulate(|| {
        let server = in_memory();
        assert_ends(&LocalGroup::clone(&server), FeedError::Stopped, || drop(server));
    });
}

#[test]
fn feed_ends_when_the_group_is_removed() {
    simulate(|| {
        let server = start_one(lone_server());
        let group = start_on(&server, "named");
        let remove = || server.admin().group("named").remove().wait(TIMEOUT).unwrap();
        assert_ends(&group, FeedError::GroupRemoved, remove);
    });
}

#[test]
fn feed_ends_when_the_replica_moves_and_needs_one_to_start() {
    simulate(|| {
        let addresses = addresses::<2>();
        let servers = cluster(&addresses);
        let [source, target] = servers.each_ref().map(|server| place_on(server, "named", &addresses[..1]));
        assert_eq!(target.subscribe(|_| ()).unwrap_err(), CallError::NoLocalReplica);
        let move_replica = |from: usize| {
            let replica = admin(&addresses).group("named").replica(&addresses[from]);
            replica.move_to(&addresses[1 - from]).wait(TIMEOUT).unwrap();
        };
        assert_ends(&source, FeedError::NoLocalReplica, || move_replica(0));

        move_replica(1);
        let mut feed = subscribe(&source);
        source.call(add("back")).unwrap();
        assert!(matches!(commands(&mut feed)[..], [Some(_)]));
    });
}

#[test]
fn feed_ends_when_the_replica_of_a_named_group_fails() {
    simulate(|| {
        let server = in_memory();
        let group = server.group("named").start(OnDisk::new(Table::open)).unwrap();
        assert_ends(&group, FeedError::Stopped, || drop(group.call(Order::FailSync)));
        assert!(server.stop_reason().is_none());
    });
}

#[test]
fn future_is_woken_by_a_change_and_by_the_end() {
    simulate(|| {
        let server = in_memory();
        let group = LocalGroup::clone(&server);
        let task = async move {
            let ((), mut feed) = group.subscribe_async(|_| ()).await.unwrap();
            let mut orders = Vec::new();
            loop {
                match feed.next_async().await {
                    Ok(Change::Applied { command, .. }) => orders.push((command, Instant::now())),
                    Ok(_) => {}
                    Err(error) => return (orders, error),
                }
            }
        };
        // Moving the future to another thread shows that it is `Send`.
        let join = spawn(move || block_on(task));
        sleep(SECOND);
        server.call(Push(1)).unwrap();
        sleep(SECOND);
        let before_stop = Instant::now();
        server.stop().unwrap();
        let (orders, error) = join();
        assert!(matches!(orders[..], [(Push(1), at)] if at < before_stop));
        assert_eq!(error, FeedError::Stopped);
    });
}

#[test]
fn waiting_on_the_state_machine_thread_fails() {
    simulate(|| {
        let server = in_memory();
        let mut feed = subscribe(&server);
        let group = LocalGroup::clone(&server);
        let wait = move |_: &Trace| {
            assert!(matches!(feed.next_timeout(Duration::ZERO), Ok(None)));
            assert_eq!(feed.next_timeout(SECOND).unwrap_err(), FeedError::WouldDeadlock);
            assert_eq!(feed.next().unwrap().unwrap_err(), FeedError::WouldDeadlock);
            assert!(matches!(group.subscribe(|_| ()), Err(CallError::WouldDeadlock { .. })));
            feed
        };
        let mut feed = server.read(wait).unwrap();
        server.call(Push(1)).unwrap();
        assert_eq!(commands(&mut feed), [Some(Push(1))]);
    });
}
