//! Fault scenarios, admin operations and client behaviors.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Burst, Congestion, Corruption, Fault, Pipeline, serde_micros};

/// The machine that an action affects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The machine with this number or, if it hosts no server, the next machine that does. Machines are
    /// numbered from 1: first the initial members, then the spares.
    Machine(u64),
    /// The current leader's machine, or any machine if there is no leader.
    Leader,
    /// A non-leader's machine, preferably one whose server is running.
    Follower,
}

/// A fault, operation or scenario applied to a cluster of [`Server`](quorate::Server)s.
///
/// Some actions wait for the cluster to settle or run checks before they complete, which delays all later
/// actions.
///
/// Some test only the library, and are skipped with your workload: `Burst`, `CatchUp`, `CheckHealth`, `Congest`,
/// `Disaster`, `GreedyClient`, `Panic`, `Pipeline`, `RestartClients`, `TestBackup`, and corruption of an entry's last copy.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// Injects a fault into one machine.
    Fault {
        /// The affected machine.
        target: Target,
        /// The fault to inject.
        fault: Fault,
        /// How long the fault lasts, or how long the server is down.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// Heals all faults, then injects a fault into one machine. The fault lasts until the other servers have
    /// served a client.
    #[serde(rename = "endure")]
    SustainedFault {
        /// The affected machine.
        target: Target,
        /// The fault to inject.
        fault: Fault,
    },
    /// Heals all faults, then makes a follower fetch a large snapshot over a slow link while a client keeps
    /// writing. The leader must retain the entries after that snapshot.
    CatchUp,
    /// Heals all faults, then congests the leader's outbound link while a client writes large commands. The
    /// link has enough bandwidth, so the client must sustain about one command per round trip.
    Congest(Congestion),
    /// Heals all faults, then slows down the disks and crashes the leader. The other servers must elect a
    /// leader and serve a client while their disks stay slow.
    SlowDisks {
        /// The duration of every fsync.
        #[serde(with = "serde_micros")]
        fsync: Duration,
        /// Whether one follower keeps its fast disk.
        has_fast_disk: bool,
    },
    /// Starts an admin operation and retries it on failure.
    Admin {
        /// The operation.
        op: AdminOp,
        /// The interface that the operator uses.
        via: Via,
        /// How long the first attempt runs before the operator's process is killed. If zero, the process is
        /// not killed.
        #[serde(with = "serde_micros")]
        interrupt: Duration,
    },
    /// Heals all faults, then stops a minority of the voters, often along with all read replicas. All clients
    /// must keep making progress.
    Outage {
        /// The first server that stops.
        target: Target,
        /// Whether a second server also stops. Applies only to clusters with at least five voters.
        two: bool,
        /// Operations to run first. The outage starts as soon as the last one reports completion.
        before: Vec<AdminOp>,
        /// Operations to start concurrently during the outage.
        during: Vec<AdminOp>,
        /// The interface that the operator uses.
        via: Via,
    },
    /// Heals all faults, then makes a new server disappear while it is catching up. This must not block
    /// clients, timers or the next join. Eventually the operator removes the server, or its join times out.
    FailJoin {
        /// How long the new server runs. If zero, it disappears as soon as it becomes a learner.
        #[serde(with = "serde_micros")]
        after: Duration,
        /// The interface that the operator uses.
        via: Via,
    },
    /// Heals all faults, then takes down a prospective voter while it is slowly catching up. The server must
    /// not become a voter until it has applied the entries committed before its catch-up began. Meanwhile,
    /// the other servers must stay available and be able to remove it.
    LoseJoiner {
        /// Whether the prospective voter is a read replica that is being promoted.
        is_promoted: bool,
        /// A member that is down during the scenario, if there are at least three members.
        down: Option<Target>,
        /// The fault that slows down the catch-up.
        delay: Fault,
        /// The time from the server's start or promotion to its failure.
        #[serde(with = "serde_micros")]
        after: Duration,
        /// The fault that takes the server down.
        end: Fault,
    },
    /// Heals all faults, then starts and cancels a server replacement. The old server must remain a member.
    CancelReplace {
        /// The old server.
        target: Target,
        /// The interface that the operator uses.
        via: Via,
    },
    /// Restarts some or all servers at different addresses while other faults continue. The servers must find
    /// each other and persist the new addresses.
    Renumber {
        /// Whether the servers swap addresses among themselves. Otherwise, servers from other clusters may
        /// take the old addresses.
        rotates: bool,
        /// Whether all servers are given the new address list, rather than just one.
        informs_all: bool,
        /// Whether one server stays down until the others have served the clients.
        has_latecomer: bool,
        /// The delay before a second address change, or zero for none.
        #[serde(with = "serde_micros")]
        again: Duration,
    },
    /// Heals all faults, then adds new servers and removes all old ones while the clients are idle. The
    /// clients must discover the new servers.
    Migrate {
        /// The interface that the operators use.
        via: Via,
    },
    /// Heals all faults, then blocks a server's state machine with a slow query. The query must run once and
    /// succeed, and the other servers must keep serving clients.
    SlowQuery {
        /// The server to block.
        target: Target,
    },
    /// Heals all faults, then pipelines many requests, often right before a leader fault. Once a leader is
    /// available, the requests must complete within their expected processing time.
    Pipeline(Pipeline),
    /// Heals all faults, then sends a deep pipeline of commands to the main group. Without a further fault, only a
    /// bounded number of log entries may be rejected as out of order.
    Burst(Burst),
    /// Heals all faults, then overloads the group with slow requests that have large replies. The senders
    /// flood the server, never read their replies, or disappear. The load must not trigger an election, and a
    /// well-behaved client must be served promptly.
    Overload {
        /// The server to overload.
        target: Target,
    },
    /// Heals all faults and checks that the cluster status is healthy, then injects `impairment` and checks
    /// that the status reports it. Finally, kills as many voters as the status says the cluster can lose. All
    /// groups must stay available.
    CheckHealth {
        /// The impairment to inject, if any.
        impairment: Option<Impairment>,
        /// The server that is impaired.
        target: Target,
        /// The server that is killed first.
        victim: Target,
    },
    /// Heals all faults, then enlarges the state machine with a large command. The command and a backup must
    /// both succeed over slow links, and a new server must receive the enlarged state.
    LargeCommand,
    /// Heals all faults, then has one client open many sessions, which must be closed when it exits. Another
    /// client, whose connection broke before its reply arrived, must still get that reply unless its session
    /// was evicted.
    GreedyClient,
    /// Heals all faults, then keeps all clients idle. A lease must expire on time, and log time (the clock
    /// derived from log entry timestamps) must keep up with true time.
    Quiet {
        /// The length of the idle period.
        #[serde(with = "serde_micros")]
        lasts: Duration,
        /// How the main group loses its leader after the idle period.
        then: LeaderLoss,
    },
    /// Heals all faults, then kills all servers while extra clients send commands back to back. These clients
    /// give up before the servers restart. They must never be told that a command had no effect if it was in
    /// fact applied.
    KillAllUnderLoad {
        /// How long the servers are down.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// Corrupts files, which the servers must repair.
    Corrupt(Corruption),
    /// Stops all servers and destroys several disks. The operators recover a new cluster from the surviving
    /// disks.
    Disaster {
        /// The machine of the new cluster's first server.
        target: Target,
        /// The machines whose disks are lost.
        lost: Vec<u64>,
        /// A random number that selects a surviving disk and how to corrupt a file on it.
        #[serde(rename = "damage")]
        corruption: Option<u64>,
        /// Whether, before the disaster, the leader is partitioned away with uncommitted commands in its log
        /// until a new leader is elected. The old leader's disk survives.
        #[serde(default)]
        after_election: bool,
    },
    /// Stops all servers and restores one of the [backups](AdminOp::Backup) as a new cluster.
    RestoreBackup {
        /// The machine of the new cluster's first server.
        target: Target,
    },
    /// Heals all faults, then stops one server and runs a cluster that is restored from a new backup at its
    /// address. The clients must stay with the original cluster.
    TestBackup {
        /// The server whose address the restored cluster takes.
        target: Target,
        /// How long the restored cluster runs.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// Heals all faults, then stops the group's only voter and promotes a read replica, which must keep its copy of
    /// the group until the voter returns.
    LoseSoleVoter {
        /// An operation to start before the promotion.
        first: Option<AdminOp>,
        /// The interface that the operator uses.
        via: Via,
    },
    /// Heals all faults, then stops some servers and deletes the group's database there, but not its log. They must
    /// fetch the state from the remaining replicas.
    LoseDatabases {
        /// The number of databases. One always remains.
        count: usize,
        /// Whether their files are truncated instead of deleted.
        truncates: bool,
        /// When the power of one of these servers fails during its repair.
        #[serde(with = "serde_micros")]
        interrupt: Duration,
    },
    /// Heals all faults, then sends a command that makes one replica diverge. The servers must detect the
    /// divergence, and a rebuild must repair it permanently.
    Diverge {
        /// The server that diverges.
        target: Target,
        /// Whether an operator compares the replicas immediately. Otherwise, the servers must detect the
        /// divergence on their own.
        verifies: bool,
        /// The delay from the start of the first rebuild until the server loses power. Zero disables the
        /// power failure.
        #[serde(with = "serde_micros")]
        interrupt: Duration,
    },
    /// Rebuilds a healthy replica while other faults continue. The rebuild must be invisible to clients.
    Rebuild {
        /// The server that hosts the replica.
        target: Target,
    },
    /// Sends a command that crashes the state machine, and has an operator skip that command while other
    /// faults continue. If a server has already applied the command, the operator restarts the others with a
    /// fixed binary instead.
    Panic {
        /// How the state machine fails.
        bug: Bug,
        /// A server that gets the fixed binary early and loses power while the operator is skipping the
        /// command.
        corrected: Option<Target>,
        /// The delay from the start of the skip operation until the `corrected` server loses power. If zero,
        /// that server runs the fixed binary from the start, and stays down until a skip attempt has timed
        /// out.
        #[serde(with = "serde_micros")]
        after: Duration,
    },
    /// Cuts power to the remote clients' machine, leaving their connections half-open, then restarts the
    /// clients.
    RestartClients,
    /// Keeps all clients idle.
    Idle {
        /// The length of the idle period.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
}

/// A persistent fault that the [cluster status](Action::CheckHealth) must account for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Impairment {
    /// The server is killed.
    Down,
    /// The server's fsyncs hang.
    StalledDisk,
    /// Packets from one follower to another are dropped.
    LinkBetweenFollowers,
    /// A query blocks the server's state machine.
    StuckQuery,
}

/// How a group loses its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderLoss {
    /// The leader crashes, and another server takes over.
    Crash,
    /// All machines temporarily lose power.
    PowerFailure,
    /// All servers are temporarily partitioned from each other.
    NetworkFailure,
}

/// An admin operation. Group operations apply to the [action's group](super::Planned::group).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminOp {
    /// Starts a server on a spare machine and has it `join` the cluster.
    Join,
    /// Like [`Join`](Self::Join), but calls `promote` to wait until the server has joined.
    Add,
    /// Like [`Join`](Self::Join), but the server joins as a read replica.
    JoinLearner,
    /// Promotes a read replica to voter. If the target is not a read replica, another one is chosen.
    Promote(Target),
    /// Demotes a voter.
    Demote(Target),
    /// Removes a server, then wipes its machine.
    Remove(Target),
    /// Replaces a server with a read replica that joins on a spare machine.
    Replace(Target),
    /// Transfers the group's leadership.
    Transfer(Target),
    /// Starts the group on all servers. If the plan creates a group before it ever removes it, the group does
    /// not exist at the start of the run.
    CreateGroup,
    /// Removes the group.
    RemoveGroup,
    /// Moves the group's replica from the target to a server that does not host the group.
    MoveReplica(Target),
    /// Spreads group leaders evenly across servers. Unless the operation is interrupted, all faults are
    /// healed first and the result is checked.
    BalanceLeaders,
    /// Requests status reports for all servers and groups.
    Inspect,
    /// Takes a backup of the cluster.
    Backup,
    /// Runs an operation that refers to a server from another cluster. The operation must fail. The `u8`
    /// selects which operation to run.
    Misdirected(u8),
}

/// The interface through which an operator administers the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Via {
    /// Direct method calls on any running server.
    Server,
    /// An `Admin` in a separate process.
    Admin,
}

/// How a simulated client behaves and how it connects to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientProgram {
    /// How the client uses the cluster.
    pub behavior: ClientBehavior,
    /// How the client reaches the cluster.
    pub route: ClientRoute,
}

/// How a client uses the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientBehavior {
    /// Sends requests sequentially.
    #[default]
    Steady,
    /// Several threads use the client concurrently.
    Shared,
    /// A second thread sends five reads per second, like a health check, without waiting for late replies.
    Polling,
    /// Reconnects for each request.
    Brief,
    /// Stays idle for many seconds between requests.
    Idle,
    /// Often times out before the reply can arrive.
    Impatient,
    /// Sends many of its commands without collecting the replies.
    Forgetful,
}

/// How a client reaches the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientRoute {
    /// The client is given the addresses of all servers.
    #[default]
    AllAddresses,
    /// The client is given the address of one server.
    OneAddress,
    /// The client reaches one or all servers through a proxy, and cannot connect to their advertised
    /// addresses.
    Proxy,
    /// The client runs inside each server process and uses the server's local handles.
    Local,
}

/// How the command sent by [`Action::Panic`] crashes the state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Bug {
    /// `apply` panics.
    Apply,
    /// `apply` aborts the process.
    Abort,
    /// Every later `advance_time` call panics. These calls cannot be skipped, so the operator deploys a fixed
    /// binary.
    Timer,
}

impl Action {
    /// Returns the variant name, followed by the name of its fault, operation or corruption, if any.
    #[must_use]
    pub fn kind(&self) -> String {
        let name = |value: &dyn fmt::Debug| {
            format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect::<String>()
        };
        let detail: &dyn fmt::Debug = if let Self::Fault { fault, .. } = self {
            fault
        } else if let Self::Admin { op, .. } = self {
            op
        } else if let Self::Corrupt(corruption) = self {
            corruption
        } else {
            return name(self);
        };
        format!("{} {}", name(self), name(detail))
    }

    /// Returns all durations in this action.
    pub(crate) fn times(&mut self) -> Vec<&mut Duration> {
        match self {
            Self::Fault { lasts: time, .. }
            | Self::Admin { interrupt: time, .. }
            | Self::Diverge { interrupt: time, .. }
            | Self::Panic { after: time, .. }
            | Self::FailJoin { after: time, .. }
            | Self::LoseJoiner { after: time, .. }
            | Self::Renumber { again: time, .. }
            | Self::Quiet { lasts: time, .. }
            | Self::SlowDisks { fsync: time, .. }
            | Self::KillAllUnderLoad { lasts: time }
            | Self::TestBackup { lasts: time, .. }
            | Self::LoseDatabases { interrupt: time, .. }
            | Self::Pipeline(Pipeline { latency: time, .. })
            | Self::Idle { lasts: time } => vec![time],
            Self::Corrupt(corruption) => corruption.times(),
            Self::Congest(Congestion { latency, foreign_queue }) => vec![latency, foreign_queue],
            Self::Outage { .. }
            | Self::SustainedFault { .. }
            | Self::CatchUp
            | Self::CancelReplace { .. }
            | Self::Migrate { .. }
            | Self::SlowQuery { .. }
            | Self::Overload { .. }
            | Self::CheckHealth { .. }
            | Self::Rebuild { .. }
            | Self::LargeCommand
            | Self::GreedyClient
            | Self::Burst(_)
            | Self::Disaster { .. }
            | Self::RestoreBackup { .. }
            | Self::LoseSoleVoter { .. }
            | Self::RestartClients => Vec::new(),
        }
    }
}

impl Fault {
    /// Returns an action that injects this fault into `target` for the given duration.
    #[must_use]
    pub const fn on(self, target: Target, lasts: Duration) -> Action {
        Action::Fault { target, fault: self, lasts }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // An initial member's ID is its machine number.
            Self::Machine(number) => write!(f, "n{number}"),
            Self::Leader => f.write_str("the leader"),
            Self::Follower => f.write_str("a follower"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |number| Some(Target::Machine(number).to_string());
        match self {
            Self::Fault { target, fault, lasts } => {
                f.write_str(&fault.describe(&target.to_string(), name, *lasts))
            }
            Self::SustainedFault { target, fault } => {
                let fault = fault.describe(&target.to_string(), name, Duration::ZERO);
                write!(f, "{fault}, until a client is served")
            }
            Self::SlowDisks { fsync, .. } => write!(f, "the leader crashes while fsyncs take {fsync:?}"),
            Self::CatchUp => f.write_str("a follower catches up over a slow link"),
            Self::Congest(congestion) => {
                write!(f, "the leader's link is congested under load: {congestion:?}")
            }
            Self::Admin { op, via, interrupt } if interrupt.is_zero() => write!(f, "{op} via {via:?}"),
            Self::Admin { op, via, interrupt } => write!(f, "{op} via {via:?}, killed after {interrupt:?}"),
            Self::Outage { target, two, before, during, via } => {
                write_outage(f, *target, *two, before, during, *via)
            }
            Self::FailJoin { after, .. } if after.is_zero() => {
                f.write_str("a new server disappears after becoming a learner")
            }
            Self::FailJoin { after, .. } => write!(f, "a new server disappears {after:?} after starting"),
            Self::LoseJoiner { after, end, .. } => {
                write!(f, "a slowly joining voter fails after {after:?}: {end:?}")
            }
            Self::CancelReplace { target, .. } => write!(f, "the replacement of {target} is canceled"),
            Self::Renumber { rotates, informs_all, has_latecomer, again } => {
                let change = if *rotates { "rotate their" } else { "get new" };
                write!(f, "servers {change} addresses")?;
                f.write_str(if *informs_all { "" } else { ", and only one gets the new list" })?;
                f.write_str(if *has_latecomer { ", and one returns late" } else { "" })?;
                if again.is_zero() { Ok(()) } else { write!(f, ", and again after {again:?}") }
            }
            Self::Migrate { via } => write!(f, "all servers are replaced via {via:?} while clients are idle"),
            Self::SlowQuery { target } => write!(f, "a slow query blocks {target}"),
            Self::Overload { target } => write!(f, "clients overload {target}"),
            Self::CheckHealth { impairment, target, victim } => {
                if let Some(impairment) = impairment {
                    write!(f, "{target}: {impairment:?}, then ")?;
                }
                write!(f, "{victim} is killed if the status reports that this is safe")
            }
            Self::KillAllUnderLoad { lasts } => write!(f, "all servers are killed under load, for {lasts:?}"),
            Self::Corrupt(corruption) => corruption.fmt(f),
            Self::Pipeline(pipeline) => write!(f, "a client pipelines {pipeline}"),
            Self::Burst(burst) => write!(f, "a client sends {burst}"),
            Self::GreedyClient => f.write_str("a greedy client opens many sessions"),
            Self::LargeCommand => f.write_str("a large command and a backup are sent over slow links"),
            Self::Quiet { lasts, then } => write!(f, "clients are idle for {lasts:?}, followed by {then:?}"),
            Self::Disaster { target, lost, corruption, after_election } => {
                f.write_str(if *after_election { "right after an election, " } else { "" })?;
                let corruption = if corruption.is_some() { ", and another one is corrupted" } else { "" };
                write!(f, "disks {lost:?} are lost{corruption}; recovery on {target}")
            }
            Self::RestoreBackup { target } => write!(f, "a backup is restored on {target}"),
            Self::TestBackup { target, lasts } => write!(f, "a backup is tested on {target} for {lasts:?}"),
            Self::LoseSoleVoter { .. } => f.write_str("the group's only voter is down during a promotion"),
            Self::LoseDatabases { count, .. } => write!(f, "up to {count} databases are lost"),
            Self::Diverge { target, .. } => write!(f, "a command makes {target} diverge"),
            Self::Rebuild { target } => write!(f, "rebuild the replica on {target}"),
            Self::Panic { bug, corrected, .. } => write_panic(f, *bug, *corrected),
            Self::RestartClients => f.write_str("the client machine loses power"),
            Self::Idle { lasts } => write!(f, "all clients are idle for {lasts:?}"),
        }
    }
}

/// Describes an [`Action::Outage`].
fn write_outage(
    f: &mut fmt::Formatter<'_>,
    target: Target,
    two: bool,
    before: &[AdminOp],
    during: &[AdminOp],
    via: Via,
) -> fmt::Result {
    for op in before {
        write!(f, "{op} via {via:?}, then ")?;
    }
    write!(f, "an outage of {target}{}", if two { " and another server" } else { "" })?;
    for op in during {
        write!(f, ", and meanwhile {op} via {via:?}")?;
    }
    Ok(())
}

/// Describes an [`Action::Panic`].
fn write_panic(f: &mut fmt::Formatter<'_>, bug: Bug, corrected: Option<Target>) -> fmt::Result {
    write!(f, "a command triggers a bug: {bug:?}")?;
    if let Some(target) = corrected {
        write!(f, "; {target} gets the fix early")?;
    }
    Ok(())
}

impl fmt::Display for AdminOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Join => f.write_str("add a server"),
            Self::Add => f.write_str("add a server and wait for it to join"),
            Self::JoinLearner => f.write_str("add a read replica"),
            Self::Promote(target) => write!(f, "promote {target}"),
            Self::Demote(target) => write!(f, "demote {target}"),
            Self::Remove(target) => write!(f, "remove {target}"),
            Self::Replace(target) => write!(f, "replace {target}"),
            Self::Transfer(target) => write!(f, "transfer leadership to {target}"),
            Self::CreateGroup => f.write_str("create the group"),
            Self::RemoveGroup => f.write_str("remove the group"),
            Self::MoveReplica(target) => write!(f, "move the replica away from {target}"),
            Self::BalanceLeaders => f.write_str("balance the leaders"),
            Self::Inspect => f.write_str("request status reports"),
            Self::Backup => f.write_str("take a backup"),
            Self::Misdirected(_) => f.write_str("target a server from another cluster"),
        }
    }
}
