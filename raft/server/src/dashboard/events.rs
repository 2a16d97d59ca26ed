//! The events of all servers, including those that have stopped or restarted since.
//!
//! Each server dates its events by its own clock. They are converted to this server's clock, so that they can be
//! ordered, merged and marked in the plots even if the clocks differ.

use std::collections::BTreeMap;

use crate::{
    NodeId,
    admin::{Event, ServerStatus},
};

/// The maximum number of events that are shown, and that are kept in addition to a server's own list.
const EVENTS_MAX: usize = 200;

/// If several servers report the same event within this time, it is shown once.
const SAME_EVENT_MS: u64 = 10_000;

/// A server can take this long to respond, so a smaller difference between two clocks cannot be measured.
const SKEW_TOLERANCE_MS: u64 = 1_000;

/// The events of each server.
#[derive(Default)]
pub(super) struct Events(BTreeMap<NodeId, ServerEvents>);

#[derive(Default)]
struct ServerEvents {
    /// How far this server's clock is ahead of the clock of the server that logged the events.
    offset_ms: i64,
    /// Each event as it was reported, with its time on this server's clock. Oldest first.
    events: Vec<(Event, u64)>,
}

impl Events {
    /// Adds the new events of a server that responded at `clock_ms` on this server's clock. Keeps those that it
    /// no longer lists, because its list starts over when it restarts.
    pub(super) fn record(&mut self, server: &ServerStatus, clock_ms: u64) {
        let kept = self.0.entry(server.id).or_default();
        let offset_ms = clock_ms.wrapping_sub(server.clock_ms).cast_signed();
        if offset_ms.abs_diff(kept.offset_ms) > SKEW_TOLERANCE_MS {
            kept.offset_ms = offset_ms;
        }
        let (listed, mut events): (Vec<_>, Vec<_>) =
            kept.events.drain(..).partition(|(event, _)| server.events.contains(event));
        events.drain(..events.len().saturating_sub(EVENTS_MAX));
        for event in &server.events {
            // An event keeps its time if the server's clock is corrected later.
            let time_ms = match listed.iter().find(|(known, _)| known == event) {
                Some((_, time_ms)) => *time_ms,
                None => event.clock_ms.saturating_add_signed(kept.offset_ms),
            };
            events.push((event.clone(), time_ms));
        }
        kept.events = events;
    }

    /// Returns the most recent events on this server's clock, each with the servers that logged it.
    pub(super) fn merged(&self) -> Vec<(Event, Vec<NodeId>)> {
        let mut all = Vec::new();
        for (server, kept) in &self.0 {
            for (event, time_ms) in &kept.events {
                all.push((Event { clock_ms: *time_ms, ..event.clone() }, *server));
            }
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
                None => shown.push((event, vec![server])),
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
            all.record(&ServerStatus { id: NodeId(*id), events, ..ServerStatus::default() }, 0);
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

    #[test]
    fn events_keep_their_times_when_a_skewed_clock_is_corrected() {
        let mut all = Events::default();
        let mut record = |own_ms, clock_ms, times: &[u64]| {
            let events = times.iter().map(|&clock_ms| Event { clock_ms, ..Event::default() }).collect();
            all.record(&ServerStatus { clock_ms, events, ..ServerStatus::default() }, own_ms);
        };
        // The server's clock is ten minutes ahead, and its second response is slow.
        record(10_000, 610_000, &[605_000]);
        record(20_000, 620_900, &[605_000, 615_000]);
        // Its clock is corrected, and then it restarts.
        record(30_000, 30_000, &[605_000, 615_000, 25_000]);
        record(40_000, 40_000, &[35_000]);
        let times = Vec::from_iter(all.merged().iter().map(|(event, _)| event.clock_ms));
        assert_eq!(times, [5_000, 15_000, 25_000, 35_000]);
    }
}
