//! The administration of a cluster by programs that do not run one of its servers.

mod backup;
mod changes;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use super::{
    cluster_pin::ClusterPin,
    connection_builder::ConnectionBuilder,
    group_line::{Ask as _, GroupLine, Target},
    line::Lines,
    operation::{OperationError, refused},
    placement::GroupOverview,
    protocol::{Answer, GroupRequest, Reason, Request},
    report::{ReplicaReport, ServerReport},
};
use crate::{
    env::{Instant, sync::Mutex, thread},
    group::GroupId,
    runtime::{Outcome, Ticket},
    transport::tcp::HandshakeError,
    util::backoff::Backoff,
};

/// The default timeout for the answers of servers.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An operation that a server has begun fails if for this time no server that knows a leader has answered. This is
/// longer than [`TIMEOUT`], because a new leader may have to be elected during the operation, and a user who repeats it
/// waits from the beginning.
const PATIENCE: Duration = Duration::from_secs(10);

/// The shortest and the longest pause before the client asks a server again for the progress of an operation.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(500));

/// Administers a cluster from a program that does not run a server: reports the status of the servers, and adds,
/// removes and replaces them. The command `quorate` is built on it.
///
/// It needs the address of one server that is running, and learns the others from it. Clones share their connections.
/// Like a [`Client`](super::Client), it [stays with its cluster](crate::guide::clients#a-client-knows-its-cluster).
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// use quorate::server::Admin;
///
/// let admin = Admin::of(["10.0.0.1:7000"]).secret_file("cluster.secret")?.connect();
/// for server in admin.reports()? {
///     println!("{}: {:?}", server.address, server.report.map(|report| report.role));
/// }
/// admin.replace("10.0.0.3:7000", "10.0.0.4:7000").wait(Duration::from_secs(600))?;
/// # Ok(())
/// # }
/// ```
///
/// It is safe to repeat an [operation](super::Operation). A server carries it out, and continues even if this program ends.
#[derive(Clone)]
pub struct Admin {
    addresses: Vec<String>,
    /// The addresses of the cluster's members when they were last asked. The servers that the user has given may have
    /// been replaced since then.
    members: Arc<Mutex<Vec<String>>>,
    line: Arc<GroupLine>,
    lines: Arc<Lines>,
    timeout: Duration,
}

/// The answer of one server to [`Admin::reports`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AskedServer {
    /// The id of the server's node in the main group: 3 for `n3`. `None` if the server has not answered, and the others
    /// do not know it.
    pub node: Option<u64>,
    /// The address of the server.
    pub address: String,
    /// The report of the server, or the reason why it has not answered.
    pub report: Result<ServerReport, String>,
}

impl ConnectionBuilder<Admin> {
    /// Returns the [`Admin`]. It opens a connection only when it is used for the first time.
    #[must_use]
    pub fn connect(self) -> Admin {
        let lines = Lines::new(self.tcp, ClusterPin::of_client(self.cluster_id));
        let line = GroupLine::new(lines.separate(), self.addresses.clone(), Target::Group(GroupId::MAIN));
        Admin { addresses: self.addresses, members: Arc::default(), line, lines, timeout: self.timeout }
    }
}

impl Admin {
    /// Returns a builder for the cluster to which the servers at `addresses` belong. At least one of them must be
    /// running.
    pub fn of<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> ConnectionBuilder<Self> {
        ConnectionBuilder::new(addresses, TIMEOUT)
    }

    /// Returns the id of the cluster: see [`Client::cluster_id`](super::Client::cluster_id).
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.lines.pin.id()
    }

    /// Asks all servers of the cluster for their reports. The result is sorted by node ids. Servers with an unknown id
    /// come last.
    ///
    /// # Errors
    /// [`OperationError::Unreachable`] if no server has answered.
    pub fn reports(&self) -> Result<Vec<AskedServer>, OperationError> {
        let members = self.members.lock().clone();
        let known = Some(members).filter(|members| !members.is_empty()).map(|members| self.ask_all(members));
        let servers = match known {
            Some(servers) if servers.iter().any(|server| server.report.is_ok()) => servers,
            _ => self.ask_all(self.addresses.clone()),
        };
        if servers.iter().all(|server| server.report.is_err()) {
            return Err(unreachable(&servers));
        }
        let members = servers.iter().filter(|server| server.node.is_some());
        *self.members.lock() = members.map(|server| server.address.clone()).collect();
        Ok(servers)
    }

    /// Asks the servers at these addresses, and then those that they list as members.
    fn ask_all(&self, mut next: Vec<String>) -> Vec<AskedServer> {
        let mut listed: BTreeMap<u64, String> = BTreeMap::new();
        let mut asked = BTreeSet::new();
        let mut servers: Vec<AskedServer> = Vec::new();
        while !next.is_empty() {
            let fresh = next.into_iter().filter(|address| asked.insert(address.clone()));
            let asking: Vec<_> =
                fresh.map(|address| (self.lines.to(&address).send(&Request::Report), address)).collect();
            // Each round has the whole timeout. Otherwise one silent server would leave no time for the next round.
            let asked_at = Instant::now();
            for (ticket, address) in asking {
                let report = self.report_of(ticket, &address, asked_at);
                if let Ok(report) = &report {
                    let members = report.members.iter().filter(|member| !member.address.is_empty());
                    listed.extend(members.map(|member| (member.node, member.address.clone())));
                }
                servers.push(AskedServer { node: None, address, report });
            }
            next = listed.values().filter(|address| !asked.contains(*address)).cloned().collect();
        }
        for server in &mut servers {
            if let (Ok(report), Some(expected)) = (&server.report, self.cluster_id())
                && report.cluster != expected
            {
                // It belongs to a predecessor, and has answered before a server of the successor did.
                server.report =
                    Err(HandshakeError::OtherCluster { expected, found: report.cluster }.to_string());
            }
            let listed =
                listed.iter().find(|(_, address)| **address == server.address).map(|(node, _)| *node);
            server.node = server.report.as_ref().map(|report| report.node).ok().or(listed);
        }
        servers.sort_by_key(|server| (server.node.is_none(), server.node, server.report.is_err()));
        // A server may have been asked under two addresses.
        servers.dedup_by(|later, earlier| later.node.is_some() && later.node == earlier.node);
        servers
    }

    fn report_of(
        &self,
        ticket: Ticket<Answer>,
        address: &str,
        asked_at: Instant,
    ) -> Result<ServerReport, String> {
        match ticket.wait(self.timeout.saturating_sub(asked_at.elapsed())) {
            Ok(Outcome::Applied(Answer::Report(json))) => from_json(&json).map_err(|error| error.to_string()),
            Ok(Outcome::Applied(answer)) => Err(in_words(&answer)),
            Ok(Outcome::NotAccepted(_) | Outcome::Unknown(_)) => Err(self.lines.to(address).trouble()),
            Err(_) => Err("it has not answered in time".to_owned()),
        }
    }

    /// Returns the groups of the cluster in the order in which they were created. The servers' own state is not among
    /// them.
    ///
    /// # Errors
    /// [`OperationError`] if no server could answer.
    pub fn groups(&self) -> Result<Vec<GroupOverview>, OperationError> {
        let mut groups: Vec<GroupOverview> = Vec::new();
        loop {
            let after = groups.last().map_or(GroupId::MAIN, |group| group.id);
            let Answer::Report(json) = self.ask(&Request::Groups { after })? else {
                return not_understood();
            };
            let mut more: Vec<GroupOverview> = from_json(&json)?;
            if more.is_empty() {
                break;
            }
            groups.append(&mut more);
        }
        let places: BTreeMap<_, _> = (0..).zip(&groups).map(|(place, group)| (group.id, place)).collect();
        let servers: BTreeSet<_> = groups.iter().flat_map(|group| &group.servers).cloned().collect();
        let asking: Vec<_> =
            servers.into_iter().map(|server| (self.lines.to(&server).send(&Request::Led), server)).collect();
        let asked_at = Instant::now();
        for (ticket, server) in asking {
            let answer = ticket.wait(self.timeout.saturating_sub(asked_at.elapsed()));
            let Ok(Outcome::Applied(Answer::Led(led))) = answer else { continue };
            for (group, applied) in led {
                if let Some(group) = places.get(&group).and_then(|place: &usize| groups.get_mut(*place)) {
                    (group.leader, group.applied) = (Some(server.clone()), Some(applied));
                }
            }
        }
        Ok(groups)
    }

    /// Returns the status of the group with this name, as its leader reports it. If the group has no leader, the report
    /// comes from the replica that knows most.
    ///
    /// # Errors
    /// [`OperationError`] if there is no such group, or no server could answer.
    pub fn group(&self, name: &str) -> Result<ReplicaReport, OperationError> {
        let group = self.find_group(name)?;
        let Answer::Servers(servers) = self.ask(&GroupRequest::Servers.to(group))? else {
            return not_understood();
        };
        let mut best: Option<ReplicaReport> = None;
        let request = GroupRequest::Report.to(group);
        let asking: Vec<_> =
            servers.addresses.iter().map(|server| self.lines.to(server).send(&request)).collect();
        let asked_at = Instant::now();
        for ticket in asking {
            let answer = ticket.wait(self.timeout.saturating_sub(asked_at.elapsed()));
            let Ok(Outcome::Applied(Answer::Report(json))) = answer else { continue };
            let report: ReplicaReport = from_json(&json)?;
            let rank = |report: &ReplicaReport| (report.leads(), report.term, report.last);
            if best.as_ref().is_none_or(|best| rank(&report) > rank(best)) {
                best = Some(report);
            }
        }
        best.ok_or_else(|| {
            let servers = servers.addresses.join(", ");
            OperationError::Unreachable(format!(
                "none of the servers with a replica of it answers: {servers}"
            ))
        })
    }

    fn find_group(&self, name: &str) -> Result<GroupId, OperationError> {
        let Answer::Group(group) = self.ask(&Request::FindGroup(name.to_owned()))? else {
            return refused(format!("there is no group {name}"));
        };
        Ok(group)
    }

    /// Asks the servers one after the other, until one of them knows a leader and answers.
    fn ask(&self, request: &Request) -> Result<Answer, OperationError> {
        let (begin, mut pauses) = (Instant::now(), Backoff::new(PAUSE.0, PAUSE.1, 0));
        let mut has_answered = false;
        loop {
            let outcome = self.line.send(request.clone()).wait(self.timeout);
            match outcome {
                Ok(Outcome::Applied(Answer::Impossible(reason))) => return refused(reason),
                Ok(Outcome::Applied(Answer::NotUnderstood)) => return not_understood(),
                Ok(Outcome::Applied(
                    Answer::Refused { reason: Reason::NoLeader | Reason::Stopped | Reason::Busy, .. }
                    | Answer::NoMember
                    | Answer::Removed,
                )) => has_answered = true,
                Ok(Outcome::Applied(answer)) => return Ok(answer),
                // No server could be reached.
                Ok(Outcome::NotAccepted(_)) if !has_answered => {
                    return Err(OperationError::Unreachable(self.line.trouble().to_string()));
                }
                Ok(Outcome::NotAccepted(_)) => {}
                // The connection was lost. Perhaps the server has stopped because it was removed.
                Ok(Outcome::Unknown(_)) | Err(_) => has_answered = true,
            }
            if begin.elapsed() > self.timeout {
                return Err(OperationError::Unreachable(self.line.trouble().to_string()));
            }
            thread::sleep(pauses.next());
        }
    }
}

fn from_json<T: serde::de::DeserializeOwned>(json: &[u8]) -> Result<T, OperationError> {
    serde_json::from_slice(json).or_else(|_| not_understood())
}

fn not_understood<T>() -> Result<T, OperationError> {
    refused("the server runs a release that does not understand this program: use the same release for both")
}

fn unreachable(servers: &[AskedServer]) -> OperationError {
    let trouble = |server: &AskedServer| {
        let trouble = server.report.as_ref().err().map_or("it knows no leader", String::as_str);
        format!("{}: {trouble}", server.address)
    };
    OperationError::Unreachable(servers.iter().map(trouble).collect::<Vec<_>>().join("; "))
}

/// Describes a server that has not answered with a report.
fn in_words(answer: &Answer) -> String {
    match answer {
        Answer::NoMember => "it does not belong to a cluster yet",
        Answer::Removed => "it was removed from the cluster",
        _ => "its release does not support reports: update it",
    }
    .to_owned()
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}
