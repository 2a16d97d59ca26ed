//! The dashboard's data: the latest cluster status, events, groups and history.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use serde::Serialize;

use super::history::{History, Point};
use crate::{
    NodeId,
    admin::{ClusterStatus, Event, GroupStatus, ServerStatus},
    cluster::monitoring::Reporter,
    env::unix_millis,
    group::GroupId,
};

/// The maximum number of events that are shown.
const EVENTS_MAX: usize = 200;

/// The maximum number of groups that are shown. Groups that need attention come first, followed by the
/// busiest ones.
const GROUPS_MAX: usize = 100;

/// If several servers report the same event within this time, it is shown once.
const SAME_EVENT_MS: u64 = 10_000;

const STARTING: &str = "This server is starting, and has not checked the cluster's health yet";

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
    #[serde(flatten)]
    cluster: ClusterStatus,
}

impl Status {
    pub(super) fn of(reporter: &Reporter) -> Self {
        if let Some((_, cluster)) = reporter.observed() {
            return Self { is_starting: false, cluster: Arc::unwrap_or_clone(cluster) };
        }
        let own = reporter.server_status();
        let mut cluster = ClusterStatus::of(BTreeMap::from([(own.address.clone(), Ok(own))]));
        cluster.unreachable.clear();
        cluster.health.problems = vec![STARTING.to_owned()];
        Self { is_starting: true, cluster }
    }
}

impl<'a> View<'a> {
    pub(super) fn of(own: NodeId, reporter: &Reporter, history: &'a History) -> Self {
        let mut status = Status::of(reporter);
        let mut groups = reporter.group_statuses(GroupId::MAIN, usize::MAX);
        let events = take_events(status.cluster.servers.values_mut());
        let group_count = groups.len();
        let summary =
            if status.is_starting { STARTING.to_owned() } else { status.cluster.health.to_string() };
        let needs_attention =
            |group: &GroupStatus| group.is_moving || (group.applied.is_some() && group.leader.is_none());
        groups.sort_by_key(|group| (!needs_attention(group), std::cmp::Reverse(group.applied)));
        groups.truncate(GROUPS_MAX);
        let history = &history.points;
        Self { clock_ms: unix_millis(), own, summary, status, events, groups, group_count, history }
    }
}

/// Drains the events from the statuses and returns the most recent ones, deduplicated across servers.
fn take_events<'a>(servers: impl Iterator<Item = &'a mut ServerStatus>) -> Vec<(Event, Vec<NodeId>)> {
    let mut all: Vec<_> = servers
        .flat_map(|ServerStatus { events, id, .. }| events.drain(..).map(|event| (event, *id)))
        .collect();
    all.sort_by_key(|(event, _)| event.clock_ms);
    let mut shown: Vec<(Event, Vec<NodeId>)> = Vec::new();
    for (event, server) in all {
        let mut recent =
            shown.iter_mut().rev().take_while(|(other, _)| event.clock_ms - other.clock_ms <= SAME_EVENT_MS);
        match recent.find(|(other, servers)| other.text == event.text && !servers.contains(&server)) {
            Some((_, servers)) => servers.push(server),
            None => shown.push((event, vec![server])),
        }
    }
    shown.split_off(shown.len().saturating_sub(EVENTS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(id: u64, events: &[(u64, &str)]) -> ServerStatus {
        let event =
            |&(clock_ms, text): &(u64, &str)| Event { clock_ms, text: text.to_owned(), ..Event::default() };
        ServerStatus { id: NodeId(id), events: events.iter().map(event).collect(), ..ServerStatus::default() }
    }

    #[test]
    fn same_event_from_several_servers_is_merged() {
        let mut servers = [
            server(1, &[(1_000, "n3 leads"), (1_500, "n3 leads"), (90_000, "n3 leads")]),
            server(2, &[(1_200, "n3 leads"), (1_300, "n1 leads")]),
        ];
        let events = take_events(servers.iter_mut());
        let told: Vec<_> = events.iter().map(|(event, servers)| (event.clock_ms, servers.len())).collect();
        assert_eq!(told, [(1_000, 2), (1_300, 1), (1_500, 1), (90_000, 1)]);
    }
}
