//! What every simulated thread can reach: the plan, the operating system, and the results so far.
//!
//! | file | |
//! |---|---|
//! | `run` | runs a main thread on a new operating system, and reports the result |
//! | `step` | how an action of the main thread ends early |
//! | `local` | state that belongs to one mechanism and one simulation |
//! | `names` | the addresses and names of servers and groups |

mod local;
pub mod names;
mod run;
mod step;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use quorate::{GroupId, NodeId};

pub(crate) use self::step::tell_action;
pub use self::{
    local::local,
    run::{finish, run},
    step::{Abort, Step, TICK, execute_counted, require},
};
use crate::{
    checker::Checker,
    counts::{Count, Counts},
    history::History,
    os::Os,
    plan::Plan,
    trace::{RecordKind, Story, Trace},
    violation::{BrokenGuarantee, Violation},
};

/// The context shared by all simulated threads of a simulation.
#[derive(Clone)]
pub struct Context {
    pub os: Os,
    pub plan: Arc<Plan>,
    pub(crate) shared: Arc<Mutex<Shared>>,
}

/// The results so far, and the facts about the cluster that several layers need. The state of a single mechanism is
/// a [`local()`] instead.
///
/// A thread must not block while holding the lock. That also rules out calling the library or dropping any library
/// handle.
#[derive(Default)]
pub struct Shared {
    pub(crate) trace: Trace,
    pub checker: Checker,
    pub counts: Counts,
    pub violation: Option<Violation>,
    /// The number of client requests so far. Commands take their unique numbers from this counter.
    pub requests: u64,
    /// The state of each group: the main group first, followed by the plan's named groups.
    pub groups: Vec<GroupState>,
    /// The id of the cluster, once a server has started.
    pub cluster: Option<u64>,
    /// The IDs of all earlier clusters, which a restore or a recovery has ended.
    pub(crate) predecessors: BTreeSet<u64>,
    /// The server addresses that can currently be used to configure clients, by host index.
    pub addresses: BTreeMap<usize, String>,
    /// The hosts whose server an operator has ever tried to remove.
    pub(crate) removals: BTreeSet<usize>,
    /// When the cluster last became settled, or `None` if it is not currently settled.
    pub(crate) settled_since: Option<Duration>,
    /// Whether clients must send only probe requests.
    pub is_idle: bool,
}

/// The simulation's record of a group, which persists when the group is recreated under the same name.
#[derive(Clone, Default)]
pub struct GroupState {
    /// Whether servers should start the group.
    pub is_wanted: bool,
    /// The servers on which to create the group. If empty, the library chooses.
    pub(crate) placement: Vec<String>,
    /// Incremented when the group is created, when its removal starts, and when a new cluster is formed.
    /// Replies to a handle from an earlier incarnation are not checked against the history.
    pub incarnation: u64,
    /// The highest ID that any running server reports for the group.
    pub id: Option<GroupId>,
    pub history: History,
    /// The IDs of earlier groups with this name whose removal was reported as complete.
    pub removed: BTreeSet<GroupId>,
}

/// Returns the name of the group with this index, or `None` for the main group.
pub fn group_name(group: usize) -> Option<String> {
    (group > 0).then(|| format!("g{group}"))
}

impl Context {
    /// Returns the context of the running simulation, for code that the library calls.
    pub(crate) fn current() -> Option<Self> {
        local::<Option<Self>>().borrow().clone()
    }

    pub fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock()
    }

    pub fn now(&self) -> Duration {
        self.os.now()
    }

    pub fn is_on_disk(&self) -> bool {
        self.plan.on_disk
    }

    /// Allocates a unique request number.
    pub fn next_number(&self) -> u64 {
        let mut shared = self.lock();
        shared.requests += 1;
        shared.requests
    }

    pub fn count(&self, what: Count) {
        self.lock().counts.count(what);
    }

    pub(crate) fn record(&self, node: Option<NodeId>, what: RecordKind) {
        let now = self.now();
        self.lock().trace.record(now, node, what);
    }

    /// Adds a trace record for each node on a host.
    pub(crate) fn record_on(&self, host: usize, what: &RecordKind) {
        let now = self.now();
        let mut shared = self.lock();
        for (group, node) in shared.checker.nodes_on(host) {
            shared.trace.record_in(now, group, Some(node), what.clone());
        }
    }

    /// Records that the server process on a host has exited.
    pub fn on_exit(&self, host: usize) {
        self.record_on(host, &RecordKind::Stopped(format!("the process on {} exited", names::server(host))));
        self.lock().checker.on_exit(host);
    }

    pub fn note(&self, text: impl Into<String>) {
        self.record(None, RecordKind::Action(text.into()));
    }

    /// Calls `tell` with the story and the current time, if a story is being recorded. `tell` runs under the
    /// context's lock, so it must not take that lock.
    pub(crate) fn tell<T>(&self, tell: impl FnOnce(&mut Story, Duration) -> T) -> Option<T> {
        let now = self.now();
        self.lock().trace.story.as_mut().map(|story| tell(story, now))
    }

    /// Records a violation. The main thread ends the simulation at the first one.
    pub fn report(&self, group: usize, result: Result<(), BrokenGuarantee>) {
        if let Err(broken) = result {
            let violation = broken.seen(self.now(), name_of(group), None);
            self.lock().violation.get_or_insert(violation);
        }
    }

    pub fn wanted_groups(&self) -> Vec<usize> {
        let shared = self.lock();
        (0..shared.groups.len()).filter(|group| shared.groups[*group].is_wanted).collect()
    }

    /// Records a violation found by the main thread, and returns the [`Abort`] that ends the simulation.
    pub fn violate(&self, group: usize, guarantee: &'static str, message: String) -> Abort {
        self.report(group, Err(BrokenGuarantee::new(guarantee, message)));
        Abort::Violated
    }

    /// Tells the server applications to start a new incarnation of a group.
    pub(crate) fn want_group(&self, group: usize) {
        self.count(Count::GroupsCreated);
        let state = &mut self.lock().groups[group];
        state.is_wanted = true;
        state.incarnation += 1;
    }
}

/// Returns the name by which operators know a group.
pub fn name_of(group: usize) -> String {
    group_name(group).unwrap_or_else(|| quorate::admin::MAIN_GROUP.to_owned())
}
