//! Combines the latest reports of all servers into the data of the page.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::Serialize;

use super::history::{History, Point, STEP, Work};
use crate::{
    client::{Health, ServerStatus, report_in},
    cluster::Cluster,
    consensus::NodeId,
    env::{Instant, sync::Mutex, unix_millis},
    group::GroupId,
    protocol::{EventReport, GroupOverview, Request, ServerReport},
    runtime::Totals,
};

/// The maximum age of a report. An older one means that the server has not answered the last request.
const FRESH: Duration = Duration::from_secs(STEP.as_secs() + 2);

/// The maximum number of events that are shown.
const EVENTS_MAX: usize = 200;

/// The maximum number of groups that are shown. Groups that need attention come first, followed by the busiest ones.
const GROUPS_MAX: usize = 100;

/// If several servers report the same event within this time, it is shown once.
const SAME_EVENT_MS: u64 = 10_000;

/// Collects the reports of all servers.
pub(super) struct View {
    cluster: Arc<Cluster>,
    /// The node id of this server.
    own: u64,
    /// The state of the servers. Other threads update it when answers arrive.
    known: Arc<Mutex<BTreeMap<u64, Known>>>,
    /// The totals of each server at the last point of the history, with its uptime.
    counted: BTreeMap<u64, (u64, Totals)>,
    history: History,
    last_point: Instant,
}

/// The state of a server.
#[derive(Clone, Default)]
struct Known {
    /// The latest report, and when it arrived.
    report: Option<(Instant, ServerReport)>,
    /// Why there is no newer report.
    trouble: Option<String>,
}

/// All data of the page.
#[derive(Serialize)]
pub(super) struct Shown {
    /// The time on the clock of this server, in milliseconds since 1970.
    clock_ms: u64,
    /// The node id of this server.
    own: u64,
    #[serde(flatten)]
    status: Status,
    events: Vec<ShownEvent>,
    groups: Vec<GroupOverview>,
    /// The number of all groups, including those that are not shown.
    group_count: usize,
    /// The points of the history, each as `[clock_ms, [commands, queries, median_ms, slowest_ms]]`. Arrays keep the
    /// page small, because there are many points.
    history: Vec<(u64, [Option<f64>; 4])>,
}

/// The data of `status.json`, which is the same as that of `quorate status --json`.
#[derive(Serialize)]
pub(super) struct Status {
    leader: Option<u64>,
    /// The health as one sentence.
    summary: String,
    #[serde(flatten)]
    health: Health,
    servers: Vec<ShownServer>,
}

/// A server, as the page and `status.json` show it.
#[derive(Serialize)]
pub(super) struct ShownServer {
    node: u64,
    address: String,
    /// The latest report. In `status.json`, only servers that answer have one.
    report: Option<ServerReport>,
    /// The age of the report, in milliseconds.
    age_ms: Option<u64>,
    /// Why the server does not answer, or `None` if it does.
    trouble: Option<String>,
}

/// An event that one or more servers have logged.
#[derive(Serialize)]
struct ShownEvent {
    clock_ms: u64,
    kind: String,
    text: String,
    servers: Vec<u64>,
}

impl View {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        let own = cluster.report().node;
        Self {
            cluster,
            own,
            known: Arc::default(),
            counted: BTreeMap::new(),
            history: History::default(),
            last_point: Instant::now(),
        }
    }

    /// Adds a point to the history if it is due, and requests new reports from all servers. While a page is open, it
    /// requests them once a second. Does not block.
    pub(super) fn round(&mut self, is_watched: bool) {
        let took = self.last_point.elapsed();
        if took >= STEP || self.counted.is_empty() {
            self.last_point = Instant::now();
            self.count(took);
        } else if !is_watched {
            return;
        }
        let addresses = self.cluster.context.metadata.addresses();
        self.known.lock().retain(|node, _| addresses.contains_key(&NodeId(*node)));
        // The numbers of the servers can be compared only if they are from the same moment.
        let own = self.cluster.report();
        self.known.lock().entry(self.own).or_default().note(Ok(own));
        for (NodeId(node), address) in addresses.into_iter().filter(|(node, _)| node.0 != self.own) {
            let (known, connection) = (Arc::clone(&self.known), self.cluster.pool.to(&address));
            // This does not block.
            connection.send(&Request::Report).on_done(move |outcome| {
                let response = outcome.applied().ok_or_else(|| connection.last_error().to_string());
                let answer = response.and_then(report_in);
                known.lock().entry(node).or_default().note(answer);
            });
        }
    }

    /// Adds a point with the work of all servers since the last one.
    fn count(&mut self, took: Duration) {
        let (mut work, mut counted) = (None::<Work>, BTreeMap::new());
        let reports = self.servers().into_iter().filter(|server| server.trouble.is_none());
        for ServerReport { node, uptime_ms, totals, .. } in reports.filter_map(|server| server.report) {
            // If a server has not answered for a while, its work since the last answer belongs to earlier points. So do
            // not count it.
            if let Some((uptime_before_ms, before)) = self.counted.get(&node) {
                // After a restart, the totals of a server begin at zero again.
                let before = if uptime_ms < *uptime_before_ms { &Totals::default() } else { before };
                work.get_or_insert_default().add(before, &totals);
            }
            counted.insert(node, (uptime_ms, totals));
        }
        if !self.counted.is_empty() {
            self.history.note(unix_millis(), work.as_ref(), took);
        }
        self.counted = counted;
    }

    /// Returns the state of all servers, as of the last round.
    fn servers(&self) -> Vec<ShownServer> {
        let mut known = self.known.lock().clone();
        known.entry(self.own).or_insert_with(|| Known {
            report: Some((Instant::now(), self.cluster.report())),
            trouble: None,
        });
        let addresses = self.cluster.context.metadata.addresses().into_iter();
        addresses
            .map(|(NodeId(node), address)| known.remove(&node).unwrap_or_default().shown(node, address))
            .collect()
    }

    pub(super) fn status(&self) -> Status {
        let mut servers = self.servers();
        servers.iter_mut().filter(|server| server.trouble.is_some()).for_each(|server| server.report = None);
        Status::of(servers)
    }

    pub(super) fn shown(&self) -> Shown {
        let mut servers = self.servers();
        let events = events(servers.iter_mut().filter_map(|server| server.report.as_mut()));
        let groups = self.cluster.overview(GroupId::MAIN, usize::MAX);
        let (group_count, history) = (groups.len(), self.history.points().iter().map(numbers).collect());
        Shown {
            clock_ms: unix_millis(),
            own: self.own,
            status: Status::of(servers),
            events,
            groups: shown_groups(groups),
            group_count,
            history,
        }
    }
}

impl Status {
    fn of(servers: Vec<ShownServer>) -> Self {
        let answer = |server: &ShownServer| {
            let report = server.report.clone().filter(|_| server.trouble.is_none());
            let report = report.ok_or_else(|| server.trouble.clone().unwrap_or_default());
            ServerStatus { node: Some(server.node), address: server.address.clone(), report }
        };
        let answers: Vec<_> = servers.iter().map(answer).collect();
        let reports = answers.iter().filter_map(|server| server.report.as_ref().ok());
        let leader = reports.filter(|report| report.role == "leader").max_by_key(|report| report.term);
        let health = Health::of(&answers);
        Self { leader: leader.map(|leader| leader.node), summary: health.to_string(), health, servers }
    }
}

impl Known {
    fn note(&mut self, answer: Result<ServerReport, String>) {
        match answer {
            Ok(report) => *self = Self { report: Some((Instant::now(), report)), trouble: None },
            Err(trouble) => self.trouble = Some(trouble),
        }
    }

    fn shown(self, node: u64, address: String) -> ShownServer {
        let (came, report) = self.report.unzip();
        let age = came.map(|came| came.elapsed());
        let is_silent = age.is_none_or(|age| age > FRESH);
        let trouble = self.trouble.or_else(|| is_silent.then(|| "it has not answered".to_owned()));
        let age_ms = age.and_then(|age| u64::try_from(age.as_millis()).ok());
        ShownServer { node, address, report, age_ms, trouble }
    }
}

fn numbers(point: &Point) -> (u64, [Option<f64>; 4]) {
    (point.clock_ms, [point.commands, point.queries, point.median_ms, point.slowest_ms])
}

/// Removes the events from the reports, and returns the latest ones. The same event from several servers is returned
/// once.
fn events<'a>(reports: impl Iterator<Item = &'a mut ServerReport>) -> Vec<ShownEvent> {
    let mut all: Vec<(EventReport, u64)> = Vec::new();
    for report in reports {
        all.extend(std::mem::take(&mut report.events).into_iter().map(|event| (event, report.node)));
    }
    all.sort_by_key(|(event, _)| event.clock_ms);
    let mut shown: Vec<ShownEvent> = Vec::new();
    for (EventReport { clock_ms, kind, text }, node) in all {
        let recent = shown.iter_mut().rev().take_while(|event| clock_ms - event.clock_ms <= SAME_EVENT_MS);
        let same = recent.into_iter().find(|event| event.text == text && !event.servers.contains(&node));
        match same {
            Some(event) => event.servers.push(node),
            None => shown.push(ShownEvent { clock_ms, kind, text, servers: vec![node] }),
        }
    }
    shown.split_off(shown.len().saturating_sub(EVENTS_MAX))
}

fn shown_groups(mut groups: Vec<GroupOverview>) -> Vec<GroupOverview> {
    let needs_attention =
        |group: &GroupOverview| group.is_moving || (group.applied.is_some() && group.leader.is_none());
    groups.sort_by_key(|group| (!needs_attention(group), std::cmp::Reverse(group.applied)));
    groups.truncate(GROUPS_MAX);
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node: u64, events: &[(u64, &str)]) -> ServerReport {
        let event = |&(clock_ms, text): &(u64, &str)| EventReport {
            clock_ms,
            kind: "election".to_owned(),
            text: text.to_owned(),
        };
        ServerReport { node, events: events.iter().map(event).collect(), ..ServerReport::default() }
    }

    #[test]
    fn what_several_servers_tell_at_about_the_same_time_is_one_event() {
        let mut reports = [
            report(1, &[(1_000, "n3 leads"), (1_500, "n3 leads"), (90_000, "n3 leads")]),
            report(2, &[(1_200, "n3 leads"), (1_300, "n1 leads")]),
        ];
        let events = events(reports.iter_mut());
        let told: Vec<_> = events
            .iter()
            .map(|event| (event.clock_ms, event.text.as_str(), event.servers.as_slice()))
            .collect();
        let expected: [(u64, &str, &[u64]); 4] = [
            (1_000, "n3 leads", &[1, 2]),
            (1_300, "n1 leads", &[2]),
            (1_500, "n3 leads", &[1]),
            (90_000, "n3 leads", &[1]),
        ];
        assert_eq!(told, expected);
    }

    #[test]
    fn a_server_that_is_silent_keeps_its_last_report() {
        let mut known = Known::default();
        assert_eq!(known.clone().shown(2, String::new()).trouble.as_deref(), Some("it has not answered"));
        known.note(Ok(report(2, &[])));
        assert_eq!(known.clone().shown(2, String::new()).trouble, None);
        known.note(Err("nobody answers there".to_owned()));
        let shown = known.shown(2, String::new());
        assert_eq!((shown.trouble.as_deref(), shown.report.is_some()), (Some("nobody answers there"), true));
    }
}
