//! State shared by the main thread, the servers and the clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quorate::{GroupId, NodeId};
use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};

use super::{
    Abort,
    history::History,
    names,
    workload::{comparison::FirstStates, contract::script::Script, steps::Steps},
};
use crate::{
    checker::Checker,
    counts::{Count, Counts},
    os::{self, Os, Process},
    plan::Plan,
    trace::{RecordKind, Story, Trace},
    violation::{BrokenGuarantee, Violation},
};

/// The context shared by all simulated threads of a simulation.
#[derive(Clone)]
pub(crate) struct Context {
    pub(super) os: Os,
    pub(super) plan: Arc<Plan>,
    pub(super) shared: Arc<Mutex<Shared>>,
}

/// The data that all simulated threads share. A thread must not block while holding the lock. That also rules
/// out calling the library or dropping any library handle.
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) trace: Trace,
    pub(crate) checker: Checker,
    pub(crate) counts: Counts,
    pub(crate) violation: Option<Violation>,
    /// The number of client requests so far. Commands take their unique numbers from this counter.
    pub(super) requests: u64,
    /// How many commands clients have sent without waiting for them.
    pub(super) abandoned_commands: u32,
    /// The state of each group: the main group first, followed by the plan's named groups.
    pub(super) groups: Vec<GroupState>,
    /// The calls into the user's database, by group.
    pub(super) scripts: BTreeMap<usize, Script>,
    /// The id of the cluster, once a server has started.
    pub(super) cluster: Option<u64>,
    /// The IDs of all earlier clusters, which a restore or a recovery has ended.
    pub(super) predecessors: BTreeSet<u64>,
    /// The server addresses that can currently be used to configure clients, by host index.
    pub(super) addresses: BTreeMap<usize, String>,
    /// The hosts whose server an operator has ever tried to remove.
    pub(super) removals: BTreeSet<usize>,
    /// When the cluster last became settled, or `None` if it is not currently settled.
    pub(super) settled_since: Option<Duration>,
    /// Whether clients must send only probe requests.
    pub(super) is_idle: bool,
    /// The host whose state machine is blocked by a slow query.
    pub(super) blocked: Option<usize>,
    /// The machines on which the server's logger blocks.
    pub(super) blocked_logs: BTreeSet<IpAddr>,
    /// The machines whose servers have logged a warning about unreadable entries.
    pub(super) corruption_warnings: BTreeSet<IpAddr>,
    /// The group into which a nondeterministic command was injected, until the divergence is repaired.
    pub(super) diverged: Option<usize>,
    /// The host whose application must not start the named groups yet.
    pub(super) without_groups: Option<usize>,
    /// The artificial delay for applying each command, by machine address.
    pub(super) apply_times: BTreeMap<IpAddr, Duration>,
    /// The time needed to decode a large state, by machine address.
    pub(super) restore_times: BTreeMap<IpAddr, Duration>,
    /// The first reply of the user's state machine to each command, and the name of the server that gave it.
    /// Keyed by the group and the digest of all commands up to that one.
    pub(super) first_replies: BTreeMap<(usize, u64), (String, bytes::Bytes)>,
    /// The part of a leader's warning that advises upgrading a new server. The text starts with the server's
    /// name.
    pub(super) update_advice: Option<String>,
    /// The machines whose servers were last started with the previous release of the application.
    pub(super) earlier_programs: BTreeSet<IpAddr>,
    /// The highest fencing token of any leadership guard so far, by cluster ID and group ID.
    pub(super) latest_guards: BTreeMap<(u64, Option<GroupId>), quorate::FencingToken>,
    pub(super) first_states: FirstStates,
    /// The states that at least one replica of a user's state machine has reached, each identified by (group,
    /// command digest, log time).
    pub(super) reached: BTreeSet<(usize, u64, Duration)>,
    pub(super) steps: Steps,
    /// The workload clients that are currently running a task.
    pub(super) running_tasks: BTreeSet<ClientId>,
    /// Whether workload clients may start new tasks.
    pub(super) may_begin_tasks: bool,
    /// When a client was first ready for a task. The start times of tasks are relative to this.
    pub(super) tasks_since: Option<Duration>,
    /// How many tasks each client has started, including those before a restart.
    pub(super) task_counts: BTreeMap<usize, usize>,
    /// For each command, the seed used to generate its extreme arguments. The last task to send the command
    /// picks the seed.
    pub(super) argument_seeds: BTreeMap<bytes::Bytes, u64>,
    pub(super) probe: Option<Probe>,
    /// What each client that has started the probe is waiting for, or `None` once it has finished.
    pub(super) probe_results: BTreeMap<ClientId, Option<String>>,
}

/// The simulation's record of a group, which persists when the group is recreated under the same name.
#[derive(Clone, Default)]
pub(super) struct GroupState {
    /// Whether servers should start the group.
    pub(super) is_wanted: bool,
    /// The servers on which to create the group. If empty, the library chooses.
    pub(super) placement: Vec<String>,
    /// Incremented when the group is created, when its removal starts, and when a new cluster is formed.
    /// Replies to a handle from an earlier incarnation are not checked against the history.
    pub(super) incarnation: u64,
    /// The highest ID that any running server reports for the group.
    pub(super) id: Option<GroupId>,
    pub(super) history: History,
    /// The IDs of earlier groups with this name whose removal was reported as complete.
    pub(super) removed: BTreeSet<GroupId>,
}

/// Identifies a client. A local client has one instance per server process, and `host` identifies the
/// instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ClientId {
    pub(super) number: usize,
    pub(super) host: Option<usize>,
}

/// A liveness check: requests that all clients must complete while the cluster is able to serve them.
#[derive(Clone)]
pub(super) struct Probe {
    pub(super) number: u64,
    pub(super) kind: ProbeKind,
    pub(super) groups: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ProbeKind {
    /// Each client sends one command. Clients configured with a single address first reconnect to the host
    /// with this index.
    Connect(usize),
    /// Clients send no request. From now on, connected clients are expected to know all server addresses.
    AddressesAnnounced,
    /// Each client sends one command.
    Call,
    /// Each client sends a request of each kind.
    Requests,
    /// The first client takes a lease and waits for it to expire, while no other client sends anything.
    Lease,
    /// The first client waits for a change, and must be notified promptly.
    Notification,
}

/// Returns the name of the group with this index, or `None` for the main group.
pub(super) fn group_name(group: usize) -> Option<String> {
    (group > 0).then(|| format!("g{group}"))
}

impl Context {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock()
    }

    pub(crate) fn now(&self) -> Duration {
        self.os.now()
    }

    pub(super) fn is_on_disk(&self) -> bool {
        self.plan.on_disk
    }

    /// Allocates a unique request number.
    pub(super) fn next_number(&self) -> u64 {
        let mut shared = self.lock();
        shared.requests += 1;
        shared.requests
    }

    pub(super) fn count(&self, what: Count) {
        self.lock().counts.count(what);
    }

    pub(super) fn record(&self, node: Option<NodeId>, what: RecordKind) {
        let now = self.now();
        self.lock().trace.record(now, node, what);
    }

    /// Adds a trace record for each node on a host.
    pub(super) fn record_on(&self, host: usize, what: &RecordKind) {
        let now = self.now();
        let mut shared = self.lock();
        for (group, node) in shared.checker.nodes_on(host) {
            shared.trace.record_in(now, group, Some(node), what.clone());
        }
    }

    /// Records that the server process on a host has exited.
    pub(super) fn on_exit(&self, host: usize) {
        self.record_on(host, &RecordKind::Stopped(format!("the process on {} exited", names::server(host))));
        self.lock().checker.on_exit(host);
    }

    pub(super) fn note(&self, text: impl Into<String>) {
        self.record(None, RecordKind::Action(text.into()));
    }

    /// Calls `tell` with the story and the current time, if a story is being recorded. `tell` runs under the
    /// context's lock, so it must not take that lock.
    pub(super) fn tell<T>(&self, tell: impl FnOnce(&mut Story, Duration) -> T) -> Option<T> {
        let now = self.now();
        self.lock().trace.story.as_mut().map(|story| tell(story, now))
    }

    /// Records a violation. The main thread ends the simulation at the first one.
    pub(super) fn report(&self, group: usize, result: Result<(), BrokenGuarantee>) {
        if let Err(broken) = result {
            let violation = broken.seen(self.now(), name_of(group), None);
            self.lock().violation.get_or_insert(violation);
        }
    }

    /// Returns a logger that writes the current server's messages to the trace. It accepts the same messages
    /// whether or not the trace is kept, because logging spawns server threads and so affects the run.
    pub(super) fn logger(&self) -> Logger {
        let process = AssertUnwindSafe(Process::current());
        let context = AssertUnwindSafe(self.clone());
        Logger::root(TraceDrain { context, process }, o!())
    }
}

struct TraceDrain {
    context: AssertUnwindSafe<Context>,
    process: AssertUnwindSafe<Process>,
}

impl Drain for TraceDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
        // The destructors of a killed process may still log errors.
        if self.process.is_alive() && self.context.lock().trace.keeps_records() {
            let now = self.context.now();
            let text = format!("{} logs: {}", names::current_server(), record.msg());
            self.context.lock().trace.annotate(now, RecordKind::Action(text));
        }
        let host = self.process.machine().host();
        let warning = if record.level() == Level::Warning { record.msg().to_string() } else { String::new() };
        if warning.contains("cannot be read, and") {
            self.context.lock().corruption_warnings.insert(host);
        }
        if let Some((_, advice)) = warning.split_once(", but the application on") {
            self.context.lock().update_advice = Some(advice.to_owned());
        }
        // The warning names the `Ledger` type only if the state machine is at fault. Report that as a
        // violation, because without snapshots the simulation would lose much of its coverage.
        if warning.starts_with("cannot create a snapshot") && warning.contains("Ledger") {
            self.context.report(0, Err(BrokenGuarantee::new("snapshot creation", warning)));
        }
        while self.process.is_alive() && self.context.lock().blocked_logs.contains(&host) {
            os::sleep(Duration::from_secs(1));
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        level.is_at_least(Level::Info)
    }
}

impl Context {
    pub(super) fn wanted_groups(&self) -> Vec<usize> {
        let shared = self.lock();
        (0..shared.groups.len()).filter(|group| shared.groups[*group].is_wanted).collect()
    }

    /// Records a violation found by the main thread, and returns the [`Abort`] that ends the simulation.
    pub(super) fn violate(&self, group: usize, guarantee: &'static str, message: String) -> Abort {
        self.report(group, Err(BrokenGuarantee::new(guarantee, message)));
        Abort::Violated
    }

    /// Tells the server applications to start a new incarnation of a group.
    pub(super) fn want_group(&self, group: usize) {
        self.count(Count::GroupsCreated);
        let state = &mut self.lock().groups[group];
        state.is_wanted = true;
        state.incarnation += 1;
    }
}

/// Returns the name by which operators know a group.
pub(crate) fn name_of(group: usize) -> String {
    group_name(group).unwrap_or_else(|| quorate::admin::MAIN_GROUP.to_owned())
}
