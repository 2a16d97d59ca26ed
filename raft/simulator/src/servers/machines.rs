//! Starts and stops servers.

use std::{path::Path, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate::{
    NodeId,
    internals::server::{Admitted, Arrival, Door, Outside as _, Resident, Way, stage},
    server::{OperationError, ServerError},
    typed::State as _,
};

use super::{
    Event, Fleet,
    kept::Books,
    talks::{Peers, View, Who},
};
use crate::{
    counts::Count,
    disk::SimulatedFileSystem,
    plan::PowerLoss,
    random::Random,
    violation::{BrokenGuarantee, ensure},
    world::{Packet, Step},
};

/// The data directory of every server.
pub(super) const DIRECTORY: &str = "/data/server";
/// The file with the identity of the server.
const IDENTITY: &str = "/data/server/identity";
/// The directory with the log of its node.
pub(super) const LOG: &str = "/data/server/log";

/// After which time a server is started again that has stopped by itself.
pub(super) const RESTART_AFTER: Duration = Duration::from_millis(500);

/// A machine on which a server can run.
pub(super) struct Machine {
    pub(super) address: String,
    /// Counts the addresses that it has had.
    pub(super) moves: u32,
    pub(super) files: SimulatedFileSystem,
    /// The latest backup of its disk.
    pub(super) copy: Option<SimulatedFileSystem>,
    /// How its server is started: as a founder, or with `join`.
    pub(super) way: Way,
    pub(super) takes_over: bool,
    /// The latest version of the state that the installed program knows.
    pub(super) version: u32,
    /// The directory is not the first one on this machine. So the server may not have promised anything when a version
    /// begins.
    pub(super) is_late: bool,
    /// Whether its server is started with `rejoin_if_damaged`.
    pub(super) rejoins: bool,
    /// Whether the operators want a server here.
    pub(super) is_wanted: bool,
    /// Whether there was a server here that was a member of the cluster.
    pub(super) was_member: bool,
    /// Counts its processes, and their ends.
    pub(super) life: u32,
    pub(super) process: Option<Process>,
    /// Answers requests from other processes.
    pub(super) door: Arc<Mutex<Option<Door>>>,
    /// What the server has told its transport.
    peers: Arc<Mutex<Peers>>,
    /// The cluster that expects a server of its own here. It is set if one of its nodes connects while this server is
    /// not a member of any cluster.
    claim: Arc<Mutex<Option<u64>>>,
    /// The id of its server's directory, if the server is a member of a cluster.
    pub(super) store: Option<u64>,
    /// The position of the node that belongs to the contents of the directory.
    pub(super) node: Option<usize>,
    /// How many faults isolate the machine at the moment.
    pub(super) cuts: u32,
    /// How many faults separate it from the other machines, but not from clients.
    pub(super) separations: u32,
    /// After which time it is started again if its power fails by itself.
    pub(super) down: Option<Duration>,
    pub(super) random: Random,
}

/// A server's process.
pub(super) enum Process {
    /// It is trying to create or join its cluster.
    Arriving,
    Member(Resident),
    /// It is a member of a cluster that has ended, and does not know that.
    Old,
}

/// The result of a task.
pub(super) enum Report {
    /// A server with the option `rejoin_if_damaged` has examined its directory. If it was damaged, the server joins the
    /// cluster of these servers again.
    Examined { machine: usize, life: u32, end: Result<Option<Vec<String>>, ServerError> },
    /// A server has become a member of a cluster, or has failed to.
    Entered { machine: usize, life: u32, end: Result<Admitted, ServerError> },
    /// The server has noticed that it was removed.
    Removed { machine: usize, life: u32 },
    /// The operation for the wish with this number has ended.
    Operated { wish: usize, attempt: u32, end: Result<(), OperationError> },
}

impl Machine {
    pub(super) fn new(
        seed: u64,
        number: u64,
        address: String,
        founders: Vec<String>,
        is_wanted: bool,
    ) -> Self {
        let seed = seed.wrapping_mul(1024).wrapping_add(number);
        Self {
            address,
            moves: 1,
            files: SimulatedFileSystem::new(seed),
            copy: None,
            way: Way::Found(founders),
            takes_over: false,
            version: 1,
            is_late: false,
            rejoins: false,
            is_wanted,
            was_member: false,
            life: 1,
            process: None,
            door: Arc::default(),
            peers: Arc::default(),
            claim: Arc::default(),
            store: None,
            node: None,
            cuts: 0,
            separations: 0,
            down: None,
            random: Random::new(seed, "machine"),
        }
    }

    /// Returns how far the server has come, according to its directory. Returns `None` if it has not promised anything
    /// yet.
    pub(super) fn stage(&self) -> Option<&'static str> {
        stage(&self.files.contents(Path::new(IDENTITY)).ok()?)
    }

    /// Returns whether it can reach other machines.
    pub(super) const fn hears_others(&self) -> bool {
        self.cuts == 0 && self.separations == 0
    }

    pub(super) fn resident(&self) -> Option<&Resident> {
        if let Some(Process::Member(resident)) = &self.process { Some(resident) } else { None }
    }
}

impl Fleet {
    pub(super) fn view(&self, machine: usize) -> Arc<View> {
        let Machine { life, peers, claim, .. } = &self.machines[machine];
        Arc::new(View {
            claim: Arc::clone(claim),
            who: Who::Server { machine, life: *life },
            time: self.executor.time.clone(),
            questions: Arc::clone(&self.talks.questions),
            peers: Arc::clone(peers),
            random: Random::new(self.world.plan.seed, &format!("server {machine} in life {life}")).into(),
        })
    }

    pub(super) fn plan_start(&mut self, machine: usize, after: Duration) {
        self.agenda.add(self.world.now + after, Event::Start(machine));
    }

    /// Starts a machine's server, unless it is running.
    pub(super) fn start(&mut self, at: usize) -> Step {
        if !self.machines[at].is_wanted || self.machines[at].process.is_some() {
            return Ok(());
        }
        if let Some(node) = self.machines[at].node {
            self.world.restore_power(node);
        }
        let machine = &mut self.machines[at];
        *machine.claim.lock() = None;
        // Releases the files and locks of the last process.
        machine.files.restart_processes();
        *machine.peers.lock() = Peers::default();
        if machine.rejoins {
            self.examine(at);
            return Ok(());
        }
        self.enter(at, None)
    }

    /// Opens a server's directory, and lets the server found or join its cluster. If its data were damaged, it joins
    /// the cluster of the servers `rejoins`.
    pub(super) fn enter(&mut self, at: usize, rejoins: Option<Vec<String>>) -> Step {
        let clock_ms = self.view(at).clock_ms();
        let rejoining = rejoins.as_ref().map(|_| self.rejoining(at));
        let machine = &mut self.machines[at];
        let store = machine.random.number();
        let arrival = match Arrival::open(Arc::new(machine.files.clone()), DIRECTORY.into(), store, clock_ms)
        {
            Ok(arrival) => arrival,
            Err(error) => {
                self.heed(at, &error);
                return Ok(());
            }
        };
        let is_kept = machine.store.is_none_or(|store| store == arrival.store());
        ensure(is_kept, "durability of a server's identity", || {
            format!("the server of m{} has lost its identity", at + 1)
        })?;
        machine.process = Some(Process::Arriving);
        if let Some(members) = rejoins {
            (machine.way, machine.takes_over) = (Way::Join(members), true);
        }
        let (address, way, takes_over) = (machine.address.clone(), machine.way.clone(), machine.takes_over);
        let version = machine.version;
        let (life, door) = (machine.life, Arc::clone(&machine.door));
        let (outside, reports) = (self.view(at), Arc::clone(&self.reports));
        self.executor.spawn(Who::Server { machine: at, life }, async move {
            let open = move |answering| *door.lock() = Some(answering);
            let mut end = arrival.enter(address, way, takes_over, version, outside, open).await;
            if let (Some(rejoining), Ok(_)) = (rejoining, &end)
                && let Err(error) = rejoining.finish()
            {
                end = Err(error);
            }
            reports.lock().push(Report::Entered { machine: at, life, end });
        });
        Ok(())
    }

    pub(super) fn hear(&mut self, report: Report) -> Step {
        match report {
            Report::Examined { machine, life, end } if self.machines[machine].life == life => {
                self.on_examined(machine, end)?;
            }
            Report::Entered { machine, life, end } if self.machines[machine].life == life => match end {
                Ok(admitted) => self.begin_member(machine, admitted)?,
                Err(error) => self.heed(machine, &error),
            },
            Report::Removed { machine, life } if self.machines[machine].life == life => {
                // Other servers of the old cluster might still need this one, if they were running.
                let is_old = matches!(self.machines[machine].process, Some(Process::Old));
                ensure(!is_old, "separation from earlier clusters", || {
                    format!("the server of m{} was told by another cluster that it was removed", machine + 1)
                })?;
                self.on_removed(machine);
            }
            Report::Operated { wish, attempt, end } => self.end_operation(wish, attempt, end),
            Report::Examined { .. } | Report::Entered { .. } | Report::Removed { .. } => {}
        }
        Ok(())
    }

    /// Starts the node of a server that has become a member of a cluster.
    fn begin_member(&mut self, at: usize, admitted: Admitted) -> Step {
        self.check_identity(at, &admitted)?;
        let id = admitted.node();
        let node = match self.machines[at].node {
            Some(node) if self.world.group.nodes[node].id == id => node,
            earlier => {
                if let Some(earlier) = earlier {
                    self.world.group.nodes[earlier].is_retired = true;
                }
                let files = self.machines[at].files.clone();
                self.note(format!("m{} is {id}", at + 1));
                if !admitted.founding_stores().contains(&admitted.store()) {
                    let takes_over = self.machines[at].takes_over;
                    let what = if takes_over { Count::ServersReplaced } else { Count::ServersJoined };
                    self.world.counts.count(what);
                }
                self.world.add_node(id, admitted.founders(), files, LOG)
            }
        };
        (self.machines[at].node, self.machines[at].store) = (Some(node), Some(admitted.store()));
        let outside = self.view(at);
        let Machine { version, is_late, .. } = self.machines[at];
        let made = admitted.machine(self.books(), version, Arc::clone(&outside) as _);
        let (state_machine, book) = match made {
            Ok(made) => made,
            Err(error) => {
                self.heed(at, &error);
                return Ok(());
            }
        };
        self.world.machines[node].may_be_outdated = is_late && version < Books::VERSION;
        self.world.workload().0.replace(Some(state_machine));
        self.world.start_now(node)?;
        let Some((handle, log)) = self.world.handle(node) else {
            // The log cannot be opened at this moment. The world has planned another attempt, unless the log is damaged.
            self.end_process(at);
            self.update_if_outdated(at);
            if self.world.group.nodes[node].is_lost {
                self.repair(at);
                self.plan_start(at, RESTART_AFTER);
            }
            return Ok(());
        };
        let machine = &mut self.machines[at];
        match admitted.begin(handle, book, log, machine.address.clone(), outside) {
            Ok((resident, keeper)) => {
                *machine.door.lock() = Some(resident.door());
                machine.process = Some(Process::Member(resident));
                machine.was_member = true;
                let (life, reports) = (machine.life, Arc::clone(&self.reports));
                self.executor.spawn(Who::Server { machine: at, life }, async move {
                    keeper.await;
                    reports.lock().push(Report::Removed { machine: at, life });
                });
            }
            Err(error) => {
                self.world.shut_down(node);
                self.heed(at, &error);
            }
        }
        Ok(())
    }

    /// Checks that there is only one cluster, and that a directory always belongs to the same node.
    fn check_identity(&mut self, at: usize, admitted: &Admitted) -> Result<(), BrokenGuarantee> {
        let (cluster, id, store) = (admitted.cluster(), admitted.node(), admitted.store());
        if !self.clusters.contains_key(&cluster) {
            self.check_founding(admitted)?;
        }
        ensure(self.cluster == Some(cluster), "one cluster", || {
            format!("m{} belongs to a cluster that was abandoned: {}", at + 1, admitted.founders())
        })?;
        self.begun.insert(at);
        let other = self.nodes.iter().find(|(other, node)| **other != store && **node == id);
        ensure(other.is_none(), "one server for each node id", || {
            format!("two directories have the node id {id}")
        })?;
        let before = *self.nodes.entry(store).or_insert(id);
        ensure(before == id, "one node id for each directory", || {
            format!("the node id of a server has changed from {before} to {id}")
        })
    }

    /// Checks a cluster that was founded. There may be an earlier one that never had a majority.
    fn check_founding(&mut self, admitted: &Admitted) -> Result<(), BrokenGuarantee> {
        let (founders, stores) = (admitted.founders(), admitted.founding_stores());
        let shares = self.clusters.values().any(|earlier| !earlier.is_disjoint(&stores));
        ensure(!shares, "one cluster for each directory", || {
            format!("a server creates a second cluster with the same directory: {founders}")
        })?;
        let earlier = self.cluster.and_then(|cluster| self.clusters.get(&cluster));
        let has_majority = earlier.is_some_and(|stores| self.begun.len() > stores.len() / 2);
        ensure(!has_majority, "one cluster", || {
            format!("a second cluster was created while the first one exists: {founders}")
        })?;
        self.clusters.insert(admitted.cluster(), stores);
        self.cluster = Some(admitted.cluster());
        self.begun.clear();
        self.nodes.clear();
        self.world.found(&founders);
        self.world.counts.count(Count::ClustersFounded);
        self.note(format!("the cluster exists: {founders}"));
        Ok(())
    }

    /// Notes that the process of a server has ended, together with all its tasks.
    pub(super) fn end_process(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        let Some(process) = machine.process.take() else { return };
        let life = machine.life;
        machine.life += 1;
        *machine.door.lock() = None;
        self.executor.end(&Who::Server { machine: at, life });
        self.break_talks(at, life);
        self.repeat_operations_of(at);
        if matches!(process, Process::Old) {
            // Its operator has read in the log that the server must not be started with this data again.
            self.empty(at);
        }
    }

    /// Ends a server's process at once, even in the middle of an operation.
    pub(super) fn crash(&mut self, at: usize, power: PowerLoss) {
        match self.machines[at].node {
            Some(node) => self.world.crash(node, power),
            None if power == PowerLoss::Whole => {
                let files = &self.machines[at].files;
                files.crash();
                files.restart();
            }
            None => {}
        }
        self.end_process(at);
    }

    /// Notices processes that have ended by themselves, and machines whose power has failed.
    pub(super) fn notice_ends(&mut self) {
        for at in 0..self.machines.len() {
            let machine = &self.machines[at];
            let Some(process) = &machine.process else { continue };
            let has_ended = machine.node.is_some_and(|node| self.world.group.nodes[node].process.is_none());
            if machine.files.is_down() {
                machine.files.stop_failing();
                let down = self.machines[at].down.take().unwrap_or(RESTART_AFTER);
                self.note(format!("m{} loses its power", at + 1));
                self.crash(at, PowerLoss::Whole);
                self.plan_start(at, down);
            } else if has_ended && matches!(process, Process::Member(_)) {
                self.end_process(at);
                self.update_if_outdated(at);
                self.plan_start(at, RESTART_AFTER);
            }
        }
    }

    /// Handles a server that has stopped. If the cluster may have begun a version that its program does not know, its
    /// operator reads this in the error, and installs the latest program.
    fn update_if_outdated(&mut self, at: usize) {
        if self.machines[at].is_late {
            self.machines[at].version = self.latest_version();
        }
    }

    /// Returns the latest version of the state that any installed program knows.
    pub(super) fn latest_version(&self) -> u32 {
        self.machines.iter().map(|machine| machine.version).max().unwrap_or(1)
    }

    /// Notes that a node tries to reach an earlier server at this address, while the server that is here now is not a
    /// member of a cluster.
    fn claim(&self, from: &Machine, node: NodeId) {
        let address = from.peers.lock().addresses.get(&node).cloned();
        let is_called =
            |machine: &&Machine| Some(&machine.address) == address.as_ref() && machine.hears_others();
        if let Some(called) = self.machines.iter().find(is_called)
            && matches!(called.process, Some(Process::Arriving))
            && from.hears_others()
        {
            *called.claim.lock() = self.cluster;
        }
    }

    /// Runs the loops of all nodes that have received a message.
    pub(super) fn wake_nodes(&mut self) {
        for node in 0..self.world.group.nodes.len() {
            self.world.wake_if_called(node);
        }
    }

    /// Returns whether a message reaches its receiver, according to the addresses that the servers have told their
    /// transports.
    pub(super) fn gets_through(&self, packet: &Packet) -> bool {
        let host = |id: NodeId| {
            let is_host =
                |machine: &&Machine| machine.resident().is_some_and(|resident| resident.node() == id);
            self.machines.iter().find(is_host)
        };
        let Some(from) = host(packet.from) else { return false };
        let Some(to) = host(packet.to) else {
            self.claim(from, packet.to);
            return false;
        };
        let is_called = from.peers.lock().reach(packet.to, &to.address);
        let is_heard = !to.peers.lock().refused.contains(&packet.from);
        if !(is_called && is_heard && from.hears_others() && to.hears_others()) {
            from.peers.lock().connections.remove(&packet.to);
            return false;
        }
        let process = (to.address.clone(), to.life);
        let before = from.peers.lock().connections.insert(packet.to, process.clone());
        if before != Some(process) {
            // When a node opens a connection, it tells the other node its own address. It does so only once.
            to.peers.lock().hear_address(packet.from, &from.address);
        }
        true
    }
}
