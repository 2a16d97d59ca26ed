//! Simulates standalone [`Node`]s over a transport that drops, duplicates and reorders messages.
//!
//! TCP hides these faults from servers, but other transports may not. Each node runs an in-process client.

use std::{collections::BTreeMap, io::Read, path::Path, sync::Arc, time::Duration};

use bytes::{Buf as _, Bytes, BytesMut};
use parking_lot::Mutex;
use quorate::{
    Consistency, GroupId, NodeId,
    consensus::{
        ChangeStep, ConfChange, EntryId, Envelope, LogIndex, Membership, Ready, Snapshot, SnapshotSaver,
        StateRole, Storage as _, StorageError, StorageWriter, WriteSnapshotFn, wire,
    },
    log::{DiskLog, DiskOptions, DiskStorage},
    node::{BoxError, Handle, Node, NodeStatus, Outcome, StateMachine, StopReason, Ticket},
    state::{self, OnDiskStateMachine as _},
    transport::{Inbox as _, Transport},
};
use quorate_simulator::{
    Count, Random, Violation,
    commands::Command,
    context::{
        Abort, Context, Step, TICK, execute_counted,
        names::{self, ip},
    },
    disk::{self, Unsynced},
    history::check_rules,
    ledger::Contents,
    os::{self, Machine, Process},
    plan::{Action, AdminOp, Fault, PowerLoss, Target},
    scenarios::faults::RESTART_SPREAD,
    servers::{hosts::RESTART_AFTER, injector::Injector, logger::logger, observer::Observer},
    violation::{BrokenGuarantee, ensure},
};

use crate::database::Database;

/// The maximum delay of a reordered message. The delay can span several election timeouts.
const LATE_MAX: Duration = Duration::from_secs(3);
/// Some commands take so long that a loop's standby takes over, if the loop's own thread applies them.
const SLOW_COMMAND: Duration = Duration::from_millis(4);
const SLOW_COMMAND_INTERVAL: u64 = 7;

/// The [ledger](quorate_simulator::ledger) as a byte-level state machine. See [`command`] for the encoding.
#[derive(Default)]
struct Ledger {
    contents: Contents,
    /// The ID of the last applied command or restored snapshot.
    last: EntryId,
    /// The database of an on-disk state machine, stored in the root directory.
    database: Option<Database<1>>,
    /// Whether commands are applied on the main loop.
    is_inline: bool,
}

/// Encodes command `number` with its ordering constraints: it must be applied after command `after` and
/// before command `before`. 0 means no constraint.
fn command(number: u64, after: u64, before: u64) -> Vec<u8> {
    [number, after, before].map(u64::to_be_bytes).concat()
}

impl StateMachine for Ledger {
    type Reply = Contents;
    /// Whether the answer should contain the full contents instead of only the view.
    type Query = bool;
    type Answer = Contents;

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Contents, BoxError> {
        if !self.is_inline && id.index.0.is_multiple_of(SLOW_COMMAND_INTERVAL) {
            os::sleep(SLOW_COMMAND);
        }
        self.last = id;
        let mut command = command.clone();
        let number = command.get_u64();
        let after = command.get_u64();
        let before = command.get_u64();
        if after != 0 && !self.contents.positions.contains_key(&after) {
            self.contents.view.broken_rule =
                Some(format!("command {number} was applied without command {after} from the same batch"));
        }
        if self.contents.positions.contains_key(&before) {
            self.contents.view.broken_rule =
                Some(format!("command {before} was applied before command {number}"));
        }
        Ok(Contents::of_view(self.contents.apply(&Command::Append(number))))
    }

    fn query(&self, is_complete: bool) -> Contents {
        if is_complete { self.contents.clone() } else { Contents::of_view(self.contents.view.clone()) }
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let bytes = state::encode(&self.contents).unwrap_or_default();
        Box::new(move |output| output.write_all(&bytes))
    }

    fn restore(&mut self, last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        self.last = last;
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        self.contents = state::decode(&bytes)?;
        Ok(())
    }

    fn end_batch(&mut self) -> Result<(), BoxError> {
        let Some(database) = &mut self.database else { return Ok(()) };
        database.store(&self.contents, &state::encode(&self.last)?)
    }

    fn may_block(&self) -> bool {
        !self.is_inline
    }

    fn recover(&mut self) -> Result<Option<EntryId>, BoxError> {
        let Some(database) = &self.database else { return Ok(None) };
        self.contents = database.view()?;
        if let Some(last) = database.metadata(0)? {
            self.last = state::decode(&last)?;
        }
        Ok(Some(self.last))
    }

    fn sync(&mut self) -> Result<(), BoxError> {
        self.database.as_mut().ok_or("`sync` was called on an in-memory state machine")?.sync()?;
        Ok(os::file_system().sync_directory(Path::new("/"))?)
    }

    fn begin_sync(&mut self) -> Result<Option<state::SyncFn>, BoxError> {
        self.database.as_mut().ok_or("`begin_sync` was called on an in-memory state machine")?.begin_sync()
    }
}

/// Log storage whose compaction can report an error after taking effect. Like a user's own storage, it does
/// not reject writes after the error, so the node itself must stop writing.
struct FallibleStorage {
    log: DiskStorage,
    program: Program,
}

impl StorageWriter for FallibleStorage {
    type Reader = <DiskStorage as StorageWriter>::Reader;

    fn reader(&self) -> Self::Reader {
        self.log.reader()
    }

    fn stage(&mut self, ready: &Ready) -> Result<(), StorageError> {
        let is_intact =
            !Process::current().is_alive() || !self.program.with_host(|host| host.has_failed_compaction);
        let message =
            || format!("{} wrote to its log after a failed compaction", names::server(self.program.at));
        self.program.context.report(0, ensure(is_intact, "no write after a fatal error", message));
        self.log.stage(ready)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.log.sync()
    }

    fn check_space(&self) -> Result<(), StorageError> {
        self.log.check_space()
    }

    fn reclaim_space(&mut self) {
        self.log.reclaim_space();
    }

    fn snapshot_saver(&self) -> Box<dyn SnapshotSaver> {
        self.log.snapshot_saver()
    }

    fn on_compaction_needed(&mut self, call: Box<dyn Fn() + Send + Sync>) {
        self.log.on_compaction_needed(call);
    }

    fn retain_kept_entries(&mut self, max_bytes: u64) {
        self.log.retain_kept_entries(max_bytes);
    }

    fn compact(&mut self, snapshot: Snapshot, keep: u64) -> Result<(), StorageError> {
        self.log.compact(snapshot, keep)?;
        self.program.with_host(|host| {
            host.has_failed_compaction |= std::mem::take(&mut host.fails_compaction);
            if host.has_failed_compaction {
                Err(StorageError::Other("an injected fault".into()))
            } else {
                Ok(())
            }
        })
    }
}

/// A simulated machine, and the state that its node shares with other threads.
struct Host {
    machine: Machine,
    process: Option<Process>,
    start_at: Duration,
    /// The number of failed disk operations before the node last started.
    failures: u64,
    was_exhausted: bool,
    has_started: bool,
    /// Whether the next compaction will fail.
    fails_compaction: bool,
    has_failed_compaction: bool,
    /// The number of threads on this host that are running a membership change.
    operators: u32,
    /// Operations that the main thread has queued for the node.
    orders: Vec<(AdminOp, NodeId)>,
    is_leader: bool,
    /// Whether the node's state was checked against the client history after the last fault.
    has_converged: bool,
    /// In-flight messages to this node, keyed by arrival time and a unique number.
    inbox: BTreeMap<(Duration, u64), Bytes>,
    wake: Option<os::channel::Sender<()>>,
    exit: Option<String>,
}

/// State shared by all machines. Like [`Shared`](quorate_simulator::context::Shared), it is never locked while a thread
/// blocks.
struct World {
    hosts: Vec<Host>,
    faults: Injector,
    random: Random,
    messages: u64,
    is_healed: bool,
    /// The number of membership changes started.
    changes: u64,
    /// The result of the last membership change, if it succeeded and did not overlap another.
    confirmed: Option<Membership>,
}

#[derive(Clone)]
struct Program {
    context: Context,
    world: Arc<Mutex<World>>,
    at: usize,
}

impl Transport for Program {
    fn send(&mut self, messages: &mut Vec<Envelope>) {
        for envelope in messages.drain(..) {
            let mut bytes = BytesMut::new();
            if wire::encode(&envelope, &mut bytes).is_ok() && Process::current().is_alive() {
                let to = usize::try_from(envelope.to.0 - 1).unwrap_or_default();
                let wake = self.world.lock().carry(&self.context, (self.at, to), &bytes.freeze());
                if let Some(wake) = wake {
                    // The receiver may have exited.
                    let _gone = wake.send(());
                }
            }
        }
    }

    fn max_message_bytes(&self) -> usize {
        usize::MAX
    }
}

impl World {
    /// Drops, delays or duplicates a message. Unless it is dropped, returns the channel that wakes its
    /// receiver.
    fn carry(
        &mut self,
        context: &Context,
        (from, to): (usize, usize),
        bytes: &Bytes,
    ) -> Option<os::channel::Sender<()>> {
        let network = self.faults.conditions();
        let random = &mut self.random;
        let mut happens = |chance, count| {
            let happens = !self.is_healed && random.per_mille(chance);
            context.lock().counts.add(count, happens.into());
            happens
        };
        if self.faults.is_cut(from, to)
            || self.faults.has_firewall(from, to)
            || happens(network.lost, Count::MessagesLost)
        {
            return None;
        }
        let copies = 1 + usize::from(happens(network.doubled, Count::MessagesDuplicated));
        let are_late: Vec<_> =
            (0..copies).map(|_| happens(network.overtaken, Count::MessagesReordered)).collect();
        for is_late in are_late {
            let delay =
                random.duration(network.delay_min, if is_late { LATE_MAX } else { network.delay_max });
            self.messages += 1;
            self.hosts[to].inbox.insert((context.now() + delay, self.messages), bytes.clone());
        }
        self.hosts[to].wake.clone()
    }
}

impl Program {
    fn with_host<T>(&self, change: impl FnOnce(&mut Host) -> T) -> T {
        change(&mut self.world.lock().hosts[self.at])
    }

    /// Runs the node until it stops by itself, and returns the reason.
    fn run(&self) -> Result<StopReason, BoxError> {
        let plan = &self.context.plan;
        let id = NodeId(self.at as u64 + 1);
        let logger = logger(&self.context);
        let options = DiskOptions { segment_bytes: plan.nodes.segment_bytes, ..DiskOptions::default() };
        let members = Membership::of_voters((1..=plan.voters).map(NodeId));
        let log = DiskLog::open("/log", options, logger.clone())?.group(GroupId::DEFAULT, id, members)?;
        let stored = log.reader();
        let is_new = stored.last_index()? == LogIndex::ZERO;
        let has_snapshot = stored.initial_state()?.snapshot_index > LogIndex::ZERO;
        let storage = FallibleStorage { log, program: self.clone() };
        let database = if plan.on_disk { Some(Database::open(Path::new("/"))?) } else { None };
        let is_inline = !plan.on_disk && self.world.lock().random.per_mille(500);
        let mut ledger = Ledger { database, is_inline, ..Ledger::default() };
        if has_snapshot && !plan.on_disk {
            ledger.contents.view.broken_rule =
                Some("a node with a snapshot used the state passed to `start`".into());
        }
        let builder = Node::builder(id).logger(logger).configure(|config| {
            config.raft = plan.nodes.config(id);
            config.node = plan.nodes.options();
        });
        let node = builder.start(ledger, storage, self.clone())?;
        for (name, body) in [
            ("receiver", Self::receive as fn(&Self, &Handle<Ledger>)),
            ("client", Self::use_node),
            ("poller", Self::poll),
        ] {
            let program = self.clone();
            let handle = node.handle();
            os::spawn(name, move || body(&program, &handle));
        }
        let handle = node.handle();
        loop {
            let status = handle.status();
            if is_new {
                self.check_initial_snapshot(&status);
            }
            let is_leader = status.core.role == StateRole::Leader;
            let orders = self.with_host(|host| {
                host.has_started = true;
                host.is_leader = is_leader;
                std::mem::take(&mut host.orders)
            });
            for (op, node) in orders {
                let handle = handle.clone();
                let program = self.clone();
                os::spawn("operator", move || match op {
                    AdminOp::Transfer(_) => {
                        let _outcome = handle.transfer_leader(node).wait(100 * TICK);
                        // Snapshot now: the last entry may be the new leader's no-op, which `apply` never
                        // sees.
                        drop(handle.snapshot());
                    }
                    _ => program.change_role(&handle, node, matches!(op, AdminOp::Promote(_))),
                });
            }
            if let Some(reason) = handle.stop_reason() {
                return Ok(reason);
            }
            os::sleep(2 * TICK);
        }
    }

    /// Checks that a node that started with an empty log applies only the first entry before it has a snapshot.
    fn check_initial_snapshot(&self, status: &NodeStatus) {
        let plan = &self.context.plan;
        if plan.on_disk
            || plan.nodes.compact_after_bytes == usize::MAX
            || status.counters.snapshots_failed > 0
        {
            return;
        }
        let is_recorded = status.snapshot_index > LogIndex::ZERO || status.core.applied <= LogIndex(1);
        let message = || format!("{} applied entries before its first snapshot", names::server(self.at));
        self.context.report(0, ensure(is_recorded, "permanence of the initial state", message));
    }

    /// Makes a node a voter or learner. Often requests the opposite change first and abandons it immediately.
    fn change_role(&self, handle: &Handle<Ledger>, node: NodeId, is_voter: bool) {
        let request = |is_voter, timeout| {
            if is_voter {
                handle.add_voter(node, timeout).applied()
            } else if handle.status().core.membership.voters.contains(node) {
                let demotion = ConfChange::single(ChangeStep::AddLearner(node));
                handle.change_membership(demotion).wait(timeout).ok()?.applied()
            } else {
                handle.add_learner(node, timeout).applied()
            }
        };
        let mut world = self.world.lock();
        let is_alone = world.hosts.iter().all(|host| host.operators == 0);
        let is_mistaken = world.random.per_mille(500);
        world.hosts[self.at].operators += 1;
        world.confirmed = None;
        world.changes += 1;
        let change = world.changes;
        drop(world);
        if is_mistaken {
            drop(request(!is_voter, Duration::from_micros(100)));
        }
        let confirmed = request(is_voter, 100 * TICK);
        if Process::current().is_alive() {
            let mut world = self.world.lock();
            world.hosts[self.at].operators -= 1;
            if is_alone && world.changes == change {
                world.confirmed = confirmed;
            }
        }
    }

    fn receive(&self, handle: &Handle<Ledger>) {
        let (wake, woken) = os::channel::unbounded();
        let _earlier = self.with_host(|host| host.wake.replace(wake));
        loop {
            let now = self.context.now();
            let next = self.with_host(|host| match host.inbox.first_entry() {
                Some(first) if first.key().0 <= now => Ok(first.remove()),
                first => Err(first.map_or(LATE_MAX, |first| first.key().0 - now)),
            });
            match next {
                Ok(bytes) => {
                    if let Ok(envelope) = wire::decode(bytes) {
                        handle.deliver(envelope);
                    }
                }
                Err(wait) => drop(woken.recv_timeout(wait.min(TICK))),
            }
        }
    }

    /// Sends random requests and checks the replies. After the last fault, one command (if this node accepts
    /// commands) and one query must succeed.
    fn use_node(&self, handle: &Handle<Ledger>) {
        let context = &self.context;
        let plan = &context.plan;
        let mut random = Random::new(plan.seed, &format!("client {} at {:?}", self.at, context.now()));
        while !self.world.lock().is_healed {
            match random.pick(&[None, None, Some(Consistency::Linearizable), Some(Consistency::Lease)]) {
                Some(Some(consistency)) => drop(self.request(None, || handle.query_at(false, *consistency))),
                _ if random.per_mille(300) => self.append_several(handle, &mut random),
                _ if random.per_mille(300) => self.append_singles(handle),
                _ if random.per_mille(20) => drop(handle.snapshot()),
                _ => drop(self.append(handle)),
            }
            os::sleep(random.duration(Duration::ZERO, plan.clients.pause));
        }
        // Without forwarding, only the leader accepts commands.
        while (plan.nodes.forward_proposals || self.with_host(|host| host.is_leader))
            && self.append(handle).is_none()
        {
            os::sleep(TICK);
        }
        loop {
            let history = context.lock().groups[0].history.clone();
            let confirmed = self.world.lock().confirmed.clone();
            if let Some(contents) = self.request(None, || handle.query(true)) {
                os::sleep(2 * plan.nodes.tick);
                let actual = handle.status().core.membership;
                let is_latest = confirmed == self.world.lock().confirmed;
                if is_latest && let Some(confirmed) = confirmed {
                    let message = || {
                        format!(
                            "the last confirmed membership is {confirmed}, but the actual one is {actual}"
                        )
                    };
                    context.report(0, ensure(confirmed == actual, "effect of a confirmed change", message));
                }
                context.report(0, history.check_end(&contents.positions));
                self.with_host(|host| host.has_converged = true);
                return;
            }
            os::sleep(TICK);
        }
    }

    /// Keeps the node's loop busy with bursts of local queries, so that its own thread also applies commands.
    fn poll(&self, handle: &Handle<Ledger>) {
        let context = &self.context;
        let mut random =
            Random::new(context.plan.seed, &format!("poller {} at {:?}", self.at, context.now()));
        while !self.world.lock().is_healed {
            for _ in 0..200 {
                let _answer = handle.query_at(false, Consistency::AtLeast(LogIndex::ZERO));
                os::sleep(random.duration(Duration::ZERO, Duration::from_micros(400)));
            }
            os::sleep(random.duration(Duration::ZERO, Duration::from_millis(400)));
        }
    }

    fn append(&self, handle: &Handle<Ledger>) -> Option<Contents> {
        let number = self.context.next_number();
        self.request(Some(number), || handle.propose(command(number, 0, 0)))
    }

    /// Proposes a batch with a large command in the middle, then another command without waiting for the
    /// batch.
    fn append_several(&self, handle: &Handle<Ledger>, random: &mut Random) {
        let [first, second, third, last] = [(); 4].map(|()| self.context.next_number());
        let large = [command(second, first, last), vec![0; random.index(600)]].concat();
        let mut batch = handle.propose_all([command(first, 0, last), large, command(third, second, last)]);
        os::sleep(random.duration(Duration::ZERO, Duration::from_millis(2)));
        self.request(Some(last), || handle.propose(command(last, 0, 0)));
        if matches!(batch.try_take(), Some(Outcome::Rejected(_))) && Process::current().is_alive() {
            self.context.lock().groups[0].history.rejected.extend([first, second, third]);
        }
    }

    /// Proposes several commands individually, without waiting for replies in between, so that they may share
    /// a batch.
    fn append_singles(&self, handle: &Handle<Ledger>) {
        let [first, second, third] = [(); 3].map(|()| self.context.next_number());
        let tickets = [first, second].map(|number| (number, handle.propose(command(number, 0, third))));
        self.request(Some(third), || handle.propose(command(third, 0, 0)));
        for (number, mut ticket) in tickets {
            match ticket.try_take() {
                _ if !Process::current().is_alive() => {}
                Some(Outcome::Applied(contents)) => {
                    self.context.lock().groups[0].history.on_acknowledged(number, &contents.view);
                }
                Some(Outcome::Rejected(_)) => self.context.lock().groups[0].history.rejected.extend([number]),
                Some(Outcome::Unknown(_)) | None => {}
            }
        }
    }

    /// Sends a request and checks its reply. `number` identifies the command, or is `None` for a linearizable
    /// query.
    fn request(&self, number: Option<u64>, send: impl FnOnce() -> Ticket<Contents>) -> Option<Contents> {
        let least = self.context.lock().groups[0].history.latest + u64::from(number.is_some());
        let outcome = send().wait(self.context.plan.clients.timeout).ok()?;
        if !Process::current().is_alive() {
            return None;
        }
        let Outcome::Applied(contents) = outcome else {
            if let Some(number) = number
                && matches!(outcome, Outcome::Rejected(_))
            {
                self.context.lock().groups[0].history.rejected.insert(number);
            }
            return None;
        };
        self.context.count(if number.is_some() { Count::Commands } else { Count::ReadsLinearizable });
        let checked = {
            let history = &mut self.context.lock().groups[0].history;
            if let Some(number) = number {
                history.on_acknowledged(number, &contents.view);
            }
            history.on_linearizable(&contents.view, least)
        };
        self.context.report(0, check_rules(&contents.view).and(checked));
        Some(contents)
    }
}

/// Executes the plan.
pub(crate) fn run(context: &Context) -> Step {
    let plan = &context.plan;
    let host = |number| Host {
        machine: context.os.add_machine(&format!("m{number}"), ip(0, number)),
        process: None,
        start_at: Duration::ZERO,
        failures: 0,
        was_exhausted: false,
        has_started: false,
        fails_compaction: false,
        has_failed_compaction: false,
        operators: 0,
        orders: Vec::new(),
        is_leader: false,
        has_converged: false,
        inbox: BTreeMap::new(),
        wake: None,
        exit: None,
    };
    let hosts: Vec<_> = (1..=usize::try_from(plan.voters).unwrap_or_default()).map(host).collect();
    let faults = Injector::new(context, hosts.iter().map(|host| host.machine.clone()));
    let random = Random::new(plan.seed, "bare nodes");
    let world = Arc::new(Mutex::new(World {
        hosts,
        faults,
        random,
        messages: 0,
        is_healed: false,
        changes: 0,
        confirmed: None,
    }));
    for (number, planned) in plan.actions.iter().enumerate() {
        run_until(context, &world, planned.at)?;
        execute_counted(context, number, planned, || world.lock().execute(context, &planned.action))?;
    }
    run_until(context, &world, plan.fault_phase)?;
    world.lock().heal();
    run_until(context, &world, plan.fault_phase + plan.liveness_phase)?;
    let late = world.lock().hosts.iter().position(|host| !host.has_converged);
    let message =
        || format!("the client on {} is making no progress", names::server(late.unwrap_or_default()));
    context.report(0, ensure(late.is_none(), Violation::RECOVERY, message));
    Ok(())
}

/// Keeps the nodes running until `end`, or until all have converged.
fn run_until(context: &Context, shared: &Arc<Mutex<World>>, end: Duration) -> Step {
    while context.now() < end && !shared.lock().hosts.iter().all(|host| host.has_converged) {
        shared.lock().faults.end_until(context.now());
        let count = shared.lock().hosts.len();
        for at in 0..count {
            let program = Program { context: context.clone(), world: Arc::clone(shared), at };
            shared.lock().supervise(program);
        }
        if context.lock().violation.is_some() {
            return Err(Abort::Violated);
        }
        os::sleep(TICK.min(end.saturating_sub(context.now())));
    }
    Ok(())
}

impl World {
    /// Starts a host's node when it is due. If the node has exited, checks that an injected fault explains
    /// the exit.
    fn supervise(&mut self, program: Program) {
        let context = program.context.clone();
        let at = program.at;
        let is_exhausted = self.faults.has(at, Fault::FullDisk) || self.faults.has(at, Fault::NoDescriptors);
        let host = &mut self.hosts[at];
        let failures = host.machine.disk().statistics().injected(disk::Fault::IoError);
        match (&host.process, host.exit.take()) {
            // A node is not required to start without disk space or file descriptors.
            (None, _) if context.now() >= host.start_at && !is_exhausted => {
                let process = host.machine.start_process(&format!("node on {}", names::server(at)));
                Observer::attach(&context, &process, at);
                self.faults.on_start(at, process.clone());
                process.spawn("main", move || {
                    let exit =
                        program.run().map_or_else(|error| error.to_string(), |reason| reason.to_string());
                    if Process::current().is_alive() {
                        program.with_host(|host| host.exit = Some(exit));
                    }
                });
                host.process = Some(process);
                host.failures = failures;
                host.has_started = false;
                host.was_exhausted = false;
                host.has_converged = false;
                host.has_failed_compaction = false;
                host.operators = 0;
            }
            (Some(process), exit) if exit.is_some() || !process.is_alive() => {
                let has_failed = failures > host.failures || host.has_failed_compaction;
                // An on-disk state machine fails if it runs out of disk space or file descriptors.
                let is_excused = |exit: &str| {
                    host.was_exhausted
                        && (!host.has_started || exit.contains("the state machine cannot read"))
                };
                if let Some(exit) = exit
                    && !has_failed
                    && !is_excused(&exit)
                {
                    let message = format!("{}: {exit}", names::server(at));
                    context.report(0, Err(BrokenGuarantee::new("no unexpected server exits", message)));
                }
                host.machine.disk().stop_failing();
                self.crash(&context, at, PowerLoss::None, RESTART_AFTER);
            }
            _ => {}
        }
    }

    fn crash(&mut self, context: &Context, at: usize, power: PowerLoss, downtime: Duration) {
        let host = &mut self.hosts[at];
        context.on_exit(at);
        if power == PowerLoss::Whole && host.machine.is_on() {
            host.machine.power_off(Unsynced::Random);
        }
        if let Some(process) = host.process.take() {
            process.kill();
        }
        host.start_at = context.now() + downtime;
        host.is_leader = false;
    }

    fn resolve(&mut self, target: Target) -> usize {
        let found = match target {
            Target::Machine(number) => {
                usize::try_from(number.saturating_sub(1)).ok().map(|at| at % self.hosts.len())
            }
            Target::Leader => self.hosts.iter().position(|host| host.is_leader),
            Target::Follower => self.hosts.iter().position(|host| !host.is_leader),
        };
        found.unwrap_or_else(|| self.random.index(self.hosts.len()))
    }

    fn execute(&mut self, context: &Context, action: &Action) -> Step {
        let (target, fault, lasts) = match *action {
            Action::Fault { target, fault, lasts } => (target, fault, lasts),
            Action::Admin {
                op: op @ (AdminOp::Transfer(target) | AdminOp::Demote(target) | AdminOp::Promote(target)),
                ..
            } => {
                let leader = self.resolve(Target::Leader);
                let node = NodeId(self.resolve(target) as u64 + 1);
                self.hosts[leader].orders.push((op, node));
                return Ok(());
            }
            _ => return Err(Abort::Skipped("it needs servers")),
        };
        let at = self.resolve(target);
        let disk = self.hosts[at].machine.disk();
        match fault {
            Fault::Crash(power) => self.crash(context, at, power, lasts),
            Fault::Stop => self.crash(context, at, PowerLoss::None, lasts),
            Fault::CrashAll => {
                for at in 0..self.hosts.len() {
                    let later = self.random.duration(Duration::ZERO, RESTART_SPREAD);
                    self.crash(context, at, PowerLoss::Whole, lasts + later);
                }
            }
            Fault::CrashInWrite(operation) => {
                disk.fail_at(disk.statistics().operations() + operation, disk::Fault::Crash);
            }
            Fault::FailSync if self.random.per_mille(500) => self.hosts[at].fails_compaction = true,
            Fault::FailSync => disk.fail_next(disk::Operation::SyncData, disk::Fault::IoError),
            lasting => self.faults.begin(at, lasting, lasts),
        }
        self.hosts[at].was_exhausted |= matches!(fault, Fault::FullDisk | Fault::NoDescriptors);
        Ok(())
    }

    fn heal(&mut self) {
        self.is_healed = true;
        self.faults.end_until(Duration::MAX);
        for host in &mut self.hosts {
            host.machine.disk().stop_failing();
            host.fails_compaction = false;
            host.start_at = Duration::ZERO;
        }
    }
}
