//! The events of all servers, including those that have stopped or restarted since.

use std::collections::BTreeMap;

use crate::{
    NodeId,
    admin::{Event, ServerStatus},
};

/// The maximum number of events that are shown, and that are kept from before a server's own list.
const EVENTS_MAX: usize = 200;

/// If several servers report the same event within this time, it is shown once.
const SAME_EVENT_MS: u64 = 10_000;

/// Each server's events, oldest first.
#[derive(Default)]
pub(super) struct Events(BTreeMap<NodeId, Vec<Event>>);

impl Events {
    /// Updates a server's events. Keeps those that precede its list, which starts over when the server restarts.
    pub(super) fn record(&mut self, server: &ServerStatus) {
        let Some(first) = server.events.first() else { return };
        let kept = self.0.entry(server.id).or_default();
        kept.retain(|event| event.clock_ms < first.clock_ms);
        kept.drain(..kept.len().saturating_sub(EVENTS_MAX));
        kept.extend_from_slice(&server.events);
    }

    /// Returns the most recent events, each with the servers that logged it.
    pub(super) fn merged(&self) -> Vec<(Event, Vec<NodeId>)> {
        let mut all = Vec::new();
        for (server, events) in &self.0 {
            all.extend(events.iter().map(|event| (event, *server)));
        }
        all.sort_by_key(|(event, _)| event.clock_ms);
        let mut shown: Vec<(Event, Vec<NodeId>)> = Vec::new();
        for (event, server) in all {
            // Stop at this server's previous event, so that merging never reorders its events.
            let mut recent = shown.iter_mut().rev().take_while(|(other, servers)| {
                event.clock_ms - other.clock_ms <= SAME_EVENT_MS && !servers.contains(&server)
            });
            match recent.find(|(other, _)| other.text == event.text) {
                Some((_, servers)) => servers.push(server),
                None => shown.push((event.clone(), vec![server])),
            }
        }
        shown.split_off(shown.len().saturating_sub(EVENTS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the event lists of servers in turn. Returns the time and the number of servers of each merged event.
    fn merged(lists: &[(u64, &[(u64, &str)])]) -> Vec<(u64, usize)> {
        let event =
            |&(clock_ms, text): &(u64, &str)| Event { clock_ms, text: text.to_owned(), ..Event::default() };
        let mut all = Events::default();
        for (id, list) in lists {
            let events = list.iter().map(event).collect();
            all.record(&ServerStatus { id: NodeId(*id), events, ..ServerStatus::default() });
        }
        all.merged().iter().map(|(event, servers)| (event.clock_ms, servers.len())).collect()
    }

    #[test]
    fn same_event_from_several_servers_is_merged() {
        let first = [(1_000, "n3 leads"), (1_500, "n3 leads"), (90_000, "n3 leads")];
        let second = [(1_200, "n3 leads"), (1_300, "n1 leads")];
        assert_eq!(merged(&[(1, &first), (2, &second)]), [(1_000, 2), (1_300, 1), (1_500, 1), (90_000, 1)]);
    }

    #[test]
    fn second_warning_is_not_merged_into_one_before_the_resolution() {
        let second = [(2_000, "n3 is back"), (3_000, "n3 is down")];
        assert_eq!(merged(&[(1, &[(1_000, "n3 is down")]), (2, &second)]).last(), Some(&(3_000, 1)));
    }

    #[test]
    fn events_survive_a_restart_and_are_listed_once() {
        let before = [(1, "started"), (2, "elected")];
        let after = [(3, "started")];
        let lists = [(1, &before[..1]), (1, &before), (1, &[]), (1, &after), (1, &after)];
        assert_eq!(merged(&lists), [(1, 1), (2, 1), (3, 1)]);
    }
}
