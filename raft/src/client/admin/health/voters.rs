//! Decides which voters are healthy, and how many of them may fail.
//!
//! This is the only definition of a healthy voter. The status counts by it, and the operations that give or take a vote or the
//! leadership are refused by it. So an operation never relies on a server that the status calls broken.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::{
    group::METADATA_NAME,
    health::{Condition, Kind, Severity},
    protocol::{QuorumReport, ServerReport},
};

/// The reports of the servers that have answered.
pub(crate) struct Reports<'a> {
    pub(super) by_node: BTreeMap<u64, &'a ServerReport>,
    /// The servers that any report calls impaired in every group.
    impaired_everywhere: BTreeSet<u64>,
    /// The servers that any report calls impaired, by the name of the group.
    impaired_in: BTreeMap<&'a str, BTreeSet<u64>>,
}

/// Why a server does not count as a healthy voter. It prints as the rest of a sentence that begins with the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Impairment<'a> {
    NoAnswer,
    /// It reports this critical condition.
    Condition(&'a Condition),
    /// Its leader finds it silent or behind, or it has no leader.
    NotFollowing,
    /// It cannot send to this other voter.
    NoConnection(u64),
}

impl Impairment<'_> {
    /// Returns whether this needs a repair. The other impairments are normal for a moment after a start or an election.
    pub(crate) fn is_fault(self) -> bool {
        let transient = [Kind::NoLeader, Kind::CatchingUp, Kind::GroupNotStarted].map(Kind::name);
        matches!(self, Self::Condition(condition) if !transient.contains(&condition.name.as_str()))
    }
}

impl fmt::Display for Impairment<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoAnswer => f.write_str("does not answer"),
            Self::Condition(condition) => write!(f, "says: {condition}"),
            Self::NotFollowing => f.write_str("does not keep up with a leader"),
            Self::NoConnection(other) => write!(f, "has no connection to n{other}"),
        }
    }
}

impl<'a> Reports<'a> {
    pub(crate) fn new(reports: impl IntoIterator<Item = &'a ServerReport>) -> Self {
        let by_node: BTreeMap<_, _> = reports.into_iter().map(|report| (report.node, report)).collect();
        let impaired_everywhere = by_node.values().flat_map(|report| &report.impaired).copied().collect();
        let mut impaired_in = BTreeMap::<&str, BTreeSet<u64>>::new();
        for quorum in by_node.values().copied().flat_map(|report| &report.quorums) {
            impaired_in.entry(&quorum.group).or_default().extend(&quorum.impaired);
        }
        Self { by_node, impaired_everywhere, impaired_in }
    }

    /// Counts the halted replicas of a group as healthy if none of its replicas is. They still vote, and must not keep servers
    /// from being added or removed.
    pub(crate) fn accepting_failed_groups(mut self) -> Self {
        for quorum in self.quorums().collect::<Vec<_>>() {
            if quorum.voters.iter().all(|voter| self.impairment(*voter, &quorum.group).is_some()) {
                let is_halted = |server: &u64| {
                    let mut failures =
                        self.by_node.get(server).into_iter().flat_map(|report| &report.failures);
                    failures.any(|failure| failure.group == quorum.group)
                };
                self.impaired_in
                    .get_mut(&*quorum.group)
                    .into_iter()
                    .for_each(|servers| servers.retain(|it| !is_halted(it)));
            }
        }
        self
    }

    /// Returns why `server` is not healthy in the group with this name, which is empty for the main group. One report that
    /// says so is enough.
    pub(crate) fn impairment(&self, server: u64, group: &str) -> Option<Impairment<'a>> {
        let Some(report) = self.by_node.get(&server).copied() else { return Some(Impairment::NoAnswer) };
        // A server that knows no leader of the main group, and is impaired in the metadata too, is probably cut off, also in
        // its quiesced groups.
        let lacks_metadata =
            self.impaired_in.get(METADATA_NAME).is_some_and(|servers| servers.contains(&server));
        let is_everywhere =
            (report.leader.is_none() && lacks_metadata) || self.impaired_everywhere.contains(&server);
        if !is_everywhere && !self.impaired_in.get(group).is_some_and(|servers| servers.contains(&server)) {
            return None;
        }
        let is_cause =
            |it: &&Condition| it.severity == Severity::Critical && (is_everywhere || it.group == group);
        Some(report.conditions.iter().find(is_cause).map_or(Impairment::NotFollowing, Impairment::Condition))
    }

    /// Checks that a group would make progress with these voters. Otherwise returns one of the servers that prevent it.
    pub(crate) fn check_voters(&self, group: &str, voters: &[u64]) -> Result<(), (u64, Impairment<'a>)> {
        let quorum =
            QuorumReport { group: group.to_owned(), voters: voters.to_vec(), ..QuorumReport::default() };
        if self.fault_tolerance(&quorum).is_some() {
            return Ok(());
        }
        let impaired = voters.iter().filter_map(|voter| Some((*voter, self.impairment(*voter, group)?)));
        let missing_link = |from: &u64| {
            let to = voters.iter().find(|to| !self.reaches(*from, **to))?;
            Some((*from, Impairment::NoConnection(*to)))
        };
        // Prefer an impairment that may end by itself, because then the caller should ask again.
        let cause = impaired.min_by_key(|(_, impairment)| impairment.is_fault());
        cause.or_else(|| voters.iter().find_map(missing_link)).map_or(Ok(()), Err)
    }

    /// Returns the voters of the groups. A server without a leader may have missed changes of the membership, so its view
    /// counts only if there is no other.
    pub(super) fn quorums(&self) -> impl Iterator<Item = &'a QuorumReport> {
        let has_leader = self.by_node.values().any(|report| report.leader.is_some());
        let views =
            self.by_node.values().copied().filter(move |report| report.leader.is_some() == has_leader);
        views.flat_map(|report| &report.quorums)
    }

    /// Returns how many of the healthy voters may fail, or `None` if they are too few already.
    ///
    /// A leader needs only its own links. But when it fails, a follower that reaches a majority may lack entries, and one that has
    /// them may not reach a majority. So an election is certain only among a majority in which all reach each other.
    pub(super) fn fault_tolerance(&self, quorum: &QuorumReport) -> Option<usize> {
        let voters: BTreeSet<u64> = quorum.voters.iter().chain(&quorum.outgoing).copied().collect();
        let healthy: Vec<_> =
            voters.into_iter().filter(|voter| self.impairment(*voter, &quorum.group).is_none()).collect();
        // During a change of the membership, both sets of voters need a majority (§6).
        let spare = |servers: &[u64]| {
            let spare_in = |voters: &Vec<u64>| {
                voters
                    .iter()
                    .filter(|voter| servers.contains(voter))
                    .count()
                    .checked_sub(voters.len() / 2 + 1)
            };
            let outgoing = if quorum.outgoing.is_empty() { &quorum.voters } else { &quorum.outgoing };
            spare_in(&quorum.voters).min(spare_in(outgoing))
        };
        let can_lead = |leader: &u64| {
            let followers: Vec<_> =
                healthy.iter().copied().filter(|other| self.are_linked(*leader, *other)).collect();
            spare(&followers).is_some()
        };
        spare(&self.fully_linked(&healthy)).or_else(|| healthy.iter().any(can_lead).then_some(0))
    }

    /// Leaves out the server with the most missing links until all others reach each other. Finding the largest such set
    /// would take exponential time, and this differs from it only if many links are missing.
    fn fully_linked(&self, servers: &[u64]) -> Vec<u64> {
        let mut linked = servers.to_vec();
        loop {
            let missing =
                |server: &u64| linked.iter().filter(|other| !self.are_linked(*server, **other)).count();
            match linked.iter().copied().max_by_key(missing).filter(|worst| missing(worst) > 0) {
                Some(worst) => linked.retain(|server| *server != worst),
                None => return linked,
            }
        }
    }

    pub(super) fn reaches(&self, from: u64, to: u64) -> bool {
        from == to || self.by_node.get(&from).is_some_and(|report| report.connected.contains(&to))
    }

    /// Each server sends over its own connection, so a request and its response need both.
    fn are_linked(&self, one: u64, other: u64) -> bool {
        self.reaches(one, other) && self.reaches(other, one)
    }
}
