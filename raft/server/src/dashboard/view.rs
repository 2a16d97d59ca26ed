//! The dashboard's data: the latest cluster status, events, groups and history.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use serde::Serialize;

use super::{
    events::Events,
    history::{History, Point},
};
use crate::{
    NodeId,
    admin::{ClusterStatus, Event, GroupStatus},
    cluster::monitoring::{Observation, Reporter},
    env::unix_millis,
    group::GroupId,
};

/// The maximum number of groups that are shown. Groups that need attention come first, followed by those
/// with the most applied entries.
const GROUPS_MAX: usize = 100;

const STARTING: &str = "This server is starting, and has not checked the cluster's health yet";
const OUTDATED: &str =
    "This server was paused or overloaded, and has not checked the cluster's health recently";

/// The contents of `view.json`.
#[derive(Serialize)]
pub(super) struct View<'a> {
    /// This server's wall-clock time, in milliseconds since the Unix epoch.
    clock_ms: u64,
    own: NodeId,
    /// A one-sentence health summary.
    summary: String,
    #[serde(flatten)]
    status: Status,
    /// Each event, with the servers that logged it.
    events: Vec<(Event, Vec<NodeId>)>,
    groups: Vec<GroupStatus>,
    /// The total number of groups, including those not shown.
    group_count: usize,
    history: &'a VecDeque<Point>,
}

/// The contents of `status.json`.
#[derive(Serialize)]
pub(super) struct Status {
    /// Whether this server has not asked the others yet, so that it knows nothing about the cluster's health.
    is_starting: bool,
    /// Whether its last check is too old to be shown, so that it knows nothing either.
    is_outdated: bool,
    #[serde(flatten)]
    cluster: ClusterStatus,
}

impl Status {
    /// Returns the observed status. Without a current one, the result describes only this server.
    pub(super) fn of(reporter: &Reporter, observed: Option<Observation>) -> Self {
        let is_starting = observed.is_none();
        if let Some(observed) = observed
            && !observed.is_outdated()
        {
            return Self { is_starting, is_outdated: false, cluster: Arc::unwrap_or_clone(observed.status) };
        }
        let own = reporter.server_status();
        let mut cluster = ClusterStatus::of(BTreeMap::from([(own.address.clone(), Ok(own))]));
        cluster.unreachable.clear();
        cluster.health.problems = vec![if is_starting { STARTING } else { OUTDATED }.to_owned()];
        Self { is_starting, is_outdated: !is_starting, cluster }
    }

    fn summary(&self) -> String {
        let health = &self.cluster.health;
        if self.is_starting || self.is_outdated { health.problems.concat() } else { health.to_string() }
    }
}

impl<'a> View<'a> {
    pub(super) fn of(
        own: NodeId,
        mut status: Status,
        reporter: &Reporter,
        history: &'a History,
        events: &mut Events,
    ) -> Self {
        // Without a current observation, this server's events are only in this status.
        if let Some(server) = status.cluster.servers.get(&own) {
            events.record(server, server.clock_ms);
        }
        for server in status.cluster.servers.values_mut() {
            server.events.clear();
        }
        let events = events.merged();
        let mut groups = reporter.group_statuses(GroupId::MAIN, usize::MAX);
        let group_count = groups.len();
        let summary = status.summary();
        let unreachable = &status.cluster.unreachable;
        let needs_attention = |group: &GroupStatus| {
            // The leader is known only for the groups that have a replica on this server.
            let has_no_leader = group.applied.is_some() && group.leader.is_none();
            let down = group.servers.iter().filter(|server| unreachable.contains_key(server)).count();
            let has_no_quorum = 2 * down >= group.servers.len();
            group.is_moving || has_no_leader || has_no_quorum
        };
        groups.sort_by_key(|group| (!needs_attention(group), std::cmp::Reverse(group.applied)));
        groups.truncate(GROUPS_MAX);
        let history = &history.points;
        Self { clock_ms: unix_millis(), own, summary, status, events, groups, group_count, history }
    }
}
