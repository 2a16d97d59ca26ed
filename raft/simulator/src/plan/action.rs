//! What happens to a cluster, what operators do, and how clients behave.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Congestion, Corruption, Fault, Pipeline, serde_micros};

/// The machine that is affected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The machine with this number, or the next one that has a server. Machines are counted from 1: first
    /// the initial members, then the spare ones.
    Machine(u64),
    /// That of the leader at that moment, or any if there is none.
    Leader,
    /// That of a member that is not the leader, and is running if possible.
    Follower,
}

/// What happens to a cluster of [`Server`](quorate::Server)s.
///
/// Some actions wait until the cluster has settled, or check something before they end. All later actions are
/// delayed by that time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// Something happens to one machine.
    Fault {
        /// The machine.
        target: Target,
        /// What happens to it.
        fault: Fault,
        /// How long the fault lasts, or how long the server is down.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// All faults end, and then one machine has a fault for as long as a client needs to be served by the
    /// others.
    Endure {
        /// The machine.
        target: Target,
        /// The fault.
        fault: Fault,
    },
    /// All faults end, and then a follower needs a large snapshot over a slow link, while a client goes on
    /// writing. The leader must keep the entries after that snapshot.
    CatchUp,
    /// All faults end, and then the link from the leader is congested while a client writes large commands.
    /// The link has room for them, so the client must go on at about one command for each round trip.
    Congest(Congestion),
    /// All faults end. Then the disks become slow and the leader crashes. The other servers must elect a
    /// leader and serve a client while their disks stay slow.
    SlowDisks {
        /// The duration of every fsync.
        #[serde(with = "serde_micros")]
        fsync: Duration,
        /// Whether one follower keeps its fast disk.
        has_fast_disk: bool,
    },
    /// An operator begins an operation, and repeats it if it fails.
    Admin {
        /// The operation.
        op: AdminOp,
        /// The interface that the operator uses.
        via: Via,
        /// The process that runs the first attempt is killed after this time. Zero means that it is not
        /// killed.
        #[serde(with = "serde_micros")]
        interrupt: Duration,
    },
    /// All faults end, and then a minority of the voters stops, often with all read replicas. All clients
    /// must continue without them.
    Outage {
        /// The first server that stops.
        target: Target,
        /// Whether a second server stops too, if the cluster has at least five.
        two: bool,
        /// Operations before the outage. It begins as soon as the last one is reported as done.
        before: Vec<AdminOp>,
        /// Operations during the outage. They begin at the same time.
        during: Vec<AdminOp>,
        /// The interface that the operator uses.
        via: Via,
    },
    /// All faults end, and then a new server vanishes while it catches up. Clients, timers and the next join
    /// must not wait for it. In the end, the operator removes it, or its join times out.
    FailJoin {
        /// The time from its start to its end. With zero, it ends as soon as it is a learner.
        #[serde(with = "serde_micros")]
        after: Duration,
        /// The interface that the operator uses.
        via: Via,
    },
    /// All faults end, and then a server that is to become a voter catches up slowly, and is lost. It must
    /// have no vote before it has applied its groups. Until then, the others must be able to remove it, and
    /// to serve.
    LoseJoiner {
        /// Whether it is a read replica that is being promoted.
        is_promoted: bool,
        /// A member that is down meanwhile, if there are at least three.
        down: Option<Target>,
        /// What makes it slow.
        delay: Fault,
        /// The time from its start or its promotion to its end.
        #[serde(with = "serde_micros")]
        after: Duration,
        /// How it is lost.
        end: Fault,
    },
    /// All faults end, and then an operator begins to replace a server, and cancels that. The old server must
    /// stay.
    CancelReplace {
        /// The old server.
        target: Target,
        /// The interface that the operator uses.
        via: Via,
    },
    /// Some or all servers start again at other addresses, in the middle of whatever else happens. They must
    /// find each other, and store the new addresses.
    Renumber {
        /// Whether they get each other's addresses. Otherwise servers of other clusters may get the old ones.
        rotates: bool,
        /// Whether all of them are given the new list of addresses. Otherwise only one server is.
        informs_all: bool,
        /// Whether one server stays down until the others have served the clients.
        has_latecomer: bool,
        /// The addresses change a second time after this. Zero means that they do not.
        #[serde(with = "serde_micros")]
        again: Duration,
    },
    /// All faults end, and then the operators add new servers and remove all old ones, while the clients are
    /// idle. The clients must find the new servers.
    Migrate {
        /// The interface that the operators use.
        via: Via,
    },
    /// All faults end, and then a query blocks the state machine of a server. It must run once and succeed,
    /// and the other servers must serve the clients meanwhile.
    SlowQuery {
        /// The server.
        target: Target,
    },
    /// All faults end, and then a program sends many requests, often right before a fault of the leader. When
    /// a leader serves again, they must end in the time that their work needs.
    Pipeline(Pipeline),
    /// All faults end, and then clients that are greedy, do not read, or vanish send far more slow requests
    /// with large replies than the group can serve. There must be no election, and a modest client must be
    /// served promptly.
    Overload {
        /// The server to which they send them.
        target: Target,
    },
    /// All faults end, and the status must find nothing wrong. Then it must find the impairment. If it still
    /// says that the cluster can take failures, that many voters are killed, and all groups must continue.
    CheckHealth {
        /// What is wrong with the cluster, if anything is.
        impairment: Option<Impairment>,
        /// The server that is impaired.
        target: Target,
        /// The server that is killed first.
        victim: Target,
    },
    /// All faults end, and then a large command makes the state large. The command and a backup must pass
    /// slow links, and a new server must get the state.
    LargeCommand,
    /// All faults end, and then one client opens many sessions, which must be closed when it exits. Another
    /// one, whose connection broke before its reply arrived, must still get that reply, unless its session
    /// was evicted.
    GreedyClient,
    /// All faults end, and then no client sends anything. A lease must end on time, and the log's time must
    /// keep up with the true time.
    Quiet {
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
        /// How the main group loses its leader after that.
        then: LeaderLoss,
    },
    /// All faults end, and then all servers are killed while further clients send one command after another.
    /// These give up before the servers are back, and must not be told that a command had no effect if it
    /// had.
    KillAllUnderLoad {
        /// How long the servers are down.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
    /// Files are damaged, and the servers must repair them.
    Corrupt(Corruption),
    /// All servers stop, and the disks of several are lost. The operators recover a new cluster from the
    /// others.
    Disaster {
        /// The machine of the new cluster's first server.
        target: Target,
        /// The machines whose disks are lost.
        lost: Vec<u64>,
        /// A random number that chooses one of the other disks, and damage to a file there.
        #[serde(rename = "damage")]
        corruption: Option<u64>,
        /// Whether the leader is cut off first, with commands that it cannot commit, until there is a new
        /// one. Its disk is not lost.
        #[serde(default)]
        after_election: bool,
    },
    /// All servers stop, and the operators restore one of the [backups](AdminOp::Backup) as a new cluster.
    RestoreBackup {
        /// The machine of the new cluster's first server.
        target: Target,
        /// Whether the backup is taken just before. Then many clients open their sessions after it, and
        /// outlive their cluster. As many connect to the new one.
        is_fresh: bool,
    },
    /// All faults end, and then a command has another effect on one server than on the others. The servers
    /// must find that, and a rebuild must repair it for good.
    Diverge {
        /// The server.
        target: Target,
        /// Whether an operator compares the replicas at once. Otherwise the servers must do so by themselves.
        verifies: bool,
        /// The power of the server fails this long after the first rebuild has begun. Zero means that it does
        /// not.
        #[serde(with = "serde_micros")]
        interrupt: Duration,
    },
    /// An operator rebuilds a replica that is right, while the other faults continue. No client may notice
    /// it.
    Rebuild {
        /// The server of the replica.
        target: Target,
    },
    /// A client sends a command at which the state fails, and an operator skips it while the other faults
    /// continue. If a server has applied it, the operator restarts the others with a corrected program
    /// instead.
    Panic {
        /// How the state fails.
        bug: Bug,
        /// A server that gets a corrected program early, and loses its power during the skip.
        corrected: Option<Target>,
        /// How long after the beginning of the skip that happens. Zero means that the server has the
        /// corrected program from the beginning, and then stays down for longer than an attempt to skip
        /// waits.
        #[serde(with = "serde_micros")]
        after: Duration,
    },
    /// The machine of the remote clients loses its power, so their connections are not closed. They start
    /// again.
    RestartClients,
    /// No client sends anything.
    Idle {
        /// For how long.
        #[serde(with = "serde_micros")]
        lasts: Duration,
    },
}

/// A lasting fault that the [status](Action::CheckHealth) must take into account.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Impairment {
    /// The server is killed.
    Down,
    /// Its disk finishes no sync.
    StalledDisk,
    /// The packets of one follower do not reach another one.
    LinkBetweenFollowers,
    /// A query blocks its state machine.
    StuckQuery,
}

/// How a group loses its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LeaderLoss {
    /// The leader crashes, and another server takes over.
    Crash,
    /// All machines lose their power for a while.
    PowerFailure,
    /// All servers are cut off from each other for a while.
    NetworkFailure,
}

/// An administrative operation. Those that concern a group apply to the [group of the
/// action](super::Planned::group).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminOp {
    /// Starts a server on a spare machine, with `join`.
    Join,
    /// Like [`Join`](Self::Join), and waits with `promote` until the server has joined.
    Add,
    /// Like [`Join`](Self::Join), for a read replica.
    JoinLearner,
    /// Promotes this server, or else another read replica.
    Promote(Target),
    /// Demotes a voter.
    Demote(Target),
    /// Removes a server, and then empties its machine.
    Remove(Target),
    /// Replaces a server by a read replica that joins on a spare machine.
    Replace(Target),
    /// Transfers the leadership of the group.
    Transfer(Target),
    /// Lets all programs start the group. If this is the first operation on a group, it does not exist
    /// before.
    CreateGroup,
    /// Removes the group.
    RemoveGroup,
    /// Moves the group's replica from this server to one that has none.
    MoveReplica(Target),
    /// Distributes the leaders of the groups evenly. Unless it is interrupted, all faults end first, and its
    /// effect is checked.
    BalanceLeaders,
    /// Asks for the reports on all servers and groups.
    Inspect,
    /// Takes a backup of the cluster.
    Backup,
    /// Names a server of another cluster in an operation, which must fail. The number chooses the operation.
    Misdirected(u8),
}

/// The interface through which an operator administers the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Via {
    /// The methods of any running server.
    Server,
    /// An `Admin` in a process of its own.
    Admin,
}

/// The program of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientProgram {
    /// How it uses the cluster.
    pub behavior: ClientBehavior,
    /// How it reaches the cluster.
    pub route: ClientRoute,
}

/// How a client uses the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientBehavior {
    /// It sends one request after another.
    #[default]
    Steady,
    /// Several threads use it at the same time.
    Shared,
    /// A second thread reads five times a second, like a health check. It does not wait for late replies.
    Polling,
    /// It connects again for each request.
    Brief,
    /// It sends nothing for many seconds between its requests.
    Idle,
    /// It often gives up before the reply can arrive.
    Impatient,
    /// It never collects the replies to many of its commands.
    Forgetful,
}

/// How a client reaches the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientRoute {
    /// It is given the addresses of all servers.
    #[default]
    AllAddresses,
    /// It is given the address of one server.
    OneAddress,
    /// It is given a port of a proxy for one server or for each, and cannot reach the addresses that the
    /// servers advertise.
    Proxy,
    /// It runs in the process of each server, and uses the server's own handles.
    Local,
}

/// How a [planted command](Action::Panic) makes the state fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Bug {
    /// `apply` panics.
    Apply,
    /// `apply` ends the process.
    Abort,
    /// `advance_time` panics from then on. That cannot be skipped, so the operator corrects the program.
    Timer,
}

impl Action {
    /// Returns the name of the variant, followed by that of its fault, operation or corruption.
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
            | Self::Pipeline(Pipeline { latency: time, .. })
            | Self::Idle { lasts: time } => vec![time],
            Self::Corrupt(corruption) => corruption.times(),
            Self::Congest(Congestion { latency, foreign_queue }) => vec![latency, foreign_queue],
            Self::Outage { .. }
            | Self::Endure { .. }
            | Self::CatchUp
            | Self::CancelReplace { .. }
            | Self::Migrate { .. }
            | Self::SlowQuery { .. }
            | Self::Overload { .. }
            | Self::CheckHealth { .. }
            | Self::Rebuild { .. }
            | Self::LargeCommand
            | Self::GreedyClient
            | Self::Disaster { .. }
            | Self::RestoreBackup { .. }
            | Self::RestartClients => Vec::new(),
        }
    }
}

impl Fault {
    /// Returns the action in which this fault happens.
    #[must_use]
    pub const fn on(self, target: Target, lasts: Duration) -> Action {
        Action::Fault { target, fault: self, lasts }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // An initial member has the number of its machine as its id.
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
            Self::Endure { target, fault } => {
                write!(
                    f,
                    "{}, until a client is served",
                    fault.describe(&target.to_string(), name, Duration::ZERO)
                )
            }
            Self::SlowDisks { fsync, .. } => write!(f, "the leader crashes while fsyncs take {fsync:?}"),
            Self::CatchUp => f.write_str("a follower catches up over a slow link"),
            Self::Congest(congestion) => write!(f, "the leader's busy link is delayed: {congestion:?}"),
            Self::Admin { op, via, interrupt } if interrupt.is_zero() => write!(f, "{op} via {via:?}"),
            Self::Admin { op, via, interrupt } => write!(f, "{op} via {via:?}, killed after {interrupt:?}"),
            Self::Outage { target, two, before, during, via } => {
                before.iter().try_for_each(|op| write!(f, "{op} via {via:?}, then "))?;
                write!(f, "an outage of {target}{}", if *two { " and another" } else { "" })?;
                during.iter().try_for_each(|op| write!(f, ", and meanwhile {op} via {via:?}"))
            }
            Self::FailJoin { after, .. } if after.is_zero() => {
                f.write_str("a new server vanishes as a learner")
            }
            Self::FailJoin { after, .. } => write!(f, "a new server vanishes {after:?} after its start"),
            Self::LoseJoiner { after, end, .. } => write!(f, "a slow new voter after {after:?}: {end:?}"),
            Self::CancelReplace { target, .. } => write!(f, "the replacement of {target} is cancelled"),
            Self::Renumber { rotates, informs_all, has_latecomer, again } => {
                f.write_str(if *rotates {
                    "servers rotate their addresses"
                } else {
                    "servers get new addresses"
                })?;
                f.write_str(if *informs_all { "" } else { ", and only one has the list" })?;
                f.write_str(if *has_latecomer { ", and one returns late" } else { "" })?;
                if again.is_zero() { Ok(()) } else { write!(f, ", and again after {again:?}") }
            }
            Self::Migrate { via } => write!(f, "all servers are replaced via {via:?} while clients are idle"),
            Self::SlowQuery { target } => write!(f, "a slow query blocks {target}"),
            Self::Overload { target } => write!(f, "clients overload {target}"),
            Self::CheckHealth { impairment, target, victim } => {
                impairment.iter().try_for_each(|impairment| write!(f, "{target}: {impairment:?}, then "))?;
                write!(f, "{victim} is killed if the status allows it")
            }
            Self::KillAllUnderLoad { lasts } => write!(f, "all servers are killed under load, for {lasts:?}"),
            Self::Corrupt(corruption) => corruption.fmt(f),
            Self::Pipeline(pipeline) => write!(f, "a program sends {pipeline}"),
            Self::GreedyClient => f.write_str("a greedy client opens many sessions"),
            Self::LargeCommand => f.write_str("a large command and a backup pass slow links"),
            Self::Quiet { lasts, then } => write!(f, "no request comes for {lasts:?}, then: {then:?}"),
            Self::Disaster { target, lost, corruption, after_election } => {
                f.write_str(if *after_election { "right after an election, " } else { "" })?;
                let corruption = if corruption.is_some() { ", and another one is damaged" } else { "" };
                write!(f, "the disks {lost:?} are lost{corruption}; recovery on {target}")
            }
            Self::RestoreBackup { target, is_fresh } => {
                write!(f, "a {}backup is restored on {}", if *is_fresh { "fresh " } else { "" }, target)
            }
            Self::Diverge { target, .. } => write!(f, "a command has another effect on {target}"),
            Self::Rebuild { target } => write!(f, "rebuild the replica on {target}"),
            Self::Panic { bug, corrected, .. } => {
                write!(f, "a command has a bug: {bug:?}")?;
                corrected.map_or(Ok(()), |target| write!(f, "; {target} is corrected early"))
            }
            Self::RestartClients => f.write_str("the machine of the clients loses its power"),
            Self::Idle { lasts } => write!(f, "all clients are idle for {lasts:?}"),
        }
    }
}

impl fmt::Display for AdminOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Join => f.write_str("let a server join"),
            Self::Add => f.write_str("let a server join, and wait for it"),
            Self::JoinLearner => f.write_str("let a read replica join"),
            Self::Promote(target) => write!(f, "promote {target}"),
            Self::Demote(target) => write!(f, "demote {target}"),
            Self::Remove(target) => write!(f, "remove {target}"),
            Self::Replace(target) => write!(f, "replace {target}"),
            Self::Transfer(target) => write!(f, "transfer leadership to {target}"),
            Self::CreateGroup => f.write_str("create the group"),
            Self::RemoveGroup => f.write_str("remove the group"),
            Self::MoveReplica(target) => write!(f, "move the replica away from {target}"),
            Self::BalanceLeaders => f.write_str("balance the leaders"),
            Self::Inspect => f.write_str("ask for reports"),
            Self::Backup => f.write_str("take a backup"),
            Self::Misdirected(_) => f.write_str("name a server of another cluster"),
        }
    }
}
