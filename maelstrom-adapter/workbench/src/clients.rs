//! Simulated clients, each with at most one request in flight. A client is replaced when a request's outcome
//! is unknown.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use rand::RngExt as _;
use rand_pcg::Pcg64Mcg;

use crate::network::wire::INIT_CLIENT;

/// An in-flight request.
#[derive(Debug)]
pub(crate) struct Outstanding<T> {
    pub(crate) row: usize,
    pub(crate) client: u32,
    pub(crate) sent: Instant,
    /// Caller-defined data attached to the request.
    pub(crate) what: T,
}

/// All clients. The client in row `i` sends its requests to node `i mod n`, and gets a new name after each
/// unknown outcome.
pub(crate) struct Clients<T> {
    random: Pcg64Mcg,
    timeout: Duration,
    node_count: usize,
    rows: Vec<Row<T>>,
    /// Rows with no request in flight, excluding those whose node is down.
    idle: Vec<usize>,
    /// Every client created so far, indexed by client number.
    names: Vec<Name>,
    /// Request deadlines, in send order.
    timeouts: VecDeque<(Instant, u32, u64)>,
}

struct Row<T> {
    client: u32,
    outstanding: Option<Outstanding<T>>,
}

struct Name {
    row: usize,
    last_msg_id: u64,
    /// When the client was [closed](Clients::close), if it was.
    closed: Option<Instant>,
}

/// The result of matching a reply to a request.
pub(crate) enum Matched<T> {
    /// The reply matches an in-flight request.
    Answer(Outstanding<T>),
    /// The request already timed out or received a reply.
    Late,
    /// The reply refers to a request that was never sent.
    Wrong(String),
}

impl<T> Clients<T> {
    pub(crate) fn new(count: usize, node_count: usize, timeout: Duration, random: Pcg64Mcg) -> Self {
        let mut clients = Self {
            random,
            timeout,
            node_count,
            rows: Vec::new(),
            idle: Vec::new(),
            // Client 0 is reserved for sending `init`.
            names: vec![Name { row: usize::MAX, last_msg_id: 1, closed: None }],
            timeouts: VecDeque::new(),
        };
        for row in 0..count {
            let client = clients.new_name(row);
            clients.rows.push(Row { client, outstanding: None });
            clients.idle.push(row);
        }
        clients
    }

    fn new_name(&mut self, row: usize) -> u32 {
        self.names.push(Name { row, last_msg_id: 0, closed: None });
        u32::try_from(self.names.len() - 1).unwrap_or(u32::MAX)
    }

    /// Returns the number of concurrent clients.
    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.rows.len()).unwrap_or(u32::MAX)
    }

    /// Returns whether any client is idle.
    pub(crate) fn any_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Returns whether any request is in flight.
    pub(crate) fn any_outstanding(&self) -> bool {
        self.rows.iter().any(|row| row.outstanding.is_some())
    }

    /// Suspends a killed node's clients until [`wake`](Self::wake) is called. Returns their in-flight
    /// requests, which will never get a reply.
    pub(crate) fn suspend(&mut self, node: usize) -> Vec<Outstanding<T>> {
        let node_count = self.node_count;
        self.idle.retain(|row| row % node_count != node);
        let rows = self.rows.iter_mut().skip(node).step_by(node_count);
        rows.filter_map(|row| row.outstanding.take()).collect()
    }

    /// Resumes a node's clients.
    pub(crate) fn wake(&mut self, node: usize) {
        let rows = (node..self.rows.len()).step_by(self.node_count);
        self.idle.extend(rows);
    }

    /// Chooses a random idle client, and returns its row.
    pub(crate) fn draw_idle(&mut self) -> Option<usize> {
        if self.idle.is_empty() {
            return None;
        }
        let place = self.random.random_range(0..self.idle.len());
        Some(self.idle.swap_remove(place))
    }

    /// Records that the client in `row` sent a request. Returns the client number and the message ID.
    pub(crate) fn send(&mut self, row: usize, now: Instant, what: T) -> (u32, u64) {
        let client = self.rows[row].client;
        let name = &mut self.names[client as usize];
        name.last_msg_id += 1;
        let msg_id = name.last_msg_id;
        self.rows[row].outstanding = Some(Outstanding { row, client, sent: now, what });
        self.timeouts.push_back((now + self.timeout, client, msg_id));
        (client, msg_id)
    }

    /// Matches a reply to its request and marks the client idle.
    pub(crate) fn answered(&mut self, client: u32, in_reply_to: u64) -> Matched<T> {
        let Some(name) = self.names.get(client as usize) else {
            return Matched::Wrong(format!("sent a message to unknown client c{client}"));
        };
        if in_reply_to == 0 || in_reply_to > name.last_msg_id {
            return Matched::Wrong(format!("replied to message {in_reply_to}, which c{client} never sent"));
        }
        let is_current =
            client != INIT_CLIENT && self.rows[name.row].client == client && name.last_msg_id == in_reply_to;
        if !is_current {
            return Matched::Late;
        }
        let row = name.row;
        match self.rows[row].outstanding.take() {
            Some(outstanding) => {
                self.idle.push(row);
                Matched::Answer(outstanding)
            }
            None => Matched::Late,
        }
    }

    /// Replaces the row's client after a request with an unknown outcome.
    pub(crate) fn replace(&mut self, row: usize) {
        self.rows[row].client = self.new_name(row);
    }

    /// Replaces the row's client, and records that nodes must no longer reply to it.
    pub(crate) fn close(&mut self, row: usize, now: Instant) {
        let client = self.rows[row].client;
        self.names[client as usize].closed = Some(now);
        self.replace(row);
    }

    /// Returns whether a client was already closed at time `at`.
    pub(crate) fn was_closed(&self, client: u32, at: Instant) -> bool {
        self.names[client as usize].closed.is_some_and(|closed| closed <= at)
    }

    /// Returns the next timed-out request and marks its client idle.
    pub(crate) fn timed_out(&mut self, now: Instant) -> Option<Outstanding<T>> {
        while let Some((due, client, msg_id)) = self.timeouts.front().copied() {
            let name = &self.names[client as usize];
            let row = &mut self.rows[name.row];
            let is_outstanding =
                row.client == client && name.last_msg_id == msg_id && row.outstanding.is_some();
            if is_outstanding && due > now {
                return None;
            }
            self.timeouts.pop_front();
            if is_outstanding {
                self.idle.push(name.row);
                return row.outstanding.take();
            }
        }
        None
    }

    /// Returns when the next request may time out.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.timeouts.front().map(|(due, ..)| *due)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn one_client_that_sent(now: Instant) -> Clients<u32> {
        let mut clients = Clients::new(1, 1, TIMEOUT, Pcg64Mcg::seed_from_u64(1));
        let row = clients.draw_idle().unwrap();
        assert_eq!(clients.send(row, now, 42), (1, 1));
        assert!(!clients.any_idle() && clients.any_outstanding());
        clients
    }

    #[test]
    fn reply_matches_request_only_once() {
        let now = Instant::now();
        let mut clients = one_client_that_sent(now);
        assert!(matches!(clients.answered(1, 1), Matched::Answer(Outstanding { what: 42, .. })));
        assert!(matches!(clients.answered(1, 1), Matched::Late));
        assert!(clients.timed_out(now + TIMEOUT).is_none());
        assert!(clients.any_idle());
    }

    #[test]
    fn late_reply_is_not_matched_to_the_replacement_client() {
        let now = Instant::now();
        let mut clients = one_client_that_sent(now);
        assert!(clients.timed_out(now + TIMEOUT / 2).is_none());
        let given_up = clients.timed_out(now + TIMEOUT).unwrap();
        clients.replace(given_up.row);
        assert_eq!(clients.draw_idle(), Some(0));
        assert_eq!(clients.send(0, now, 43), (2, 1));
        assert!(matches!(clients.answered(1, 1), Matched::Late));
        assert!(matches!(clients.answered(2, 1), Matched::Answer(Outstanding { what: 43, .. })));
    }

    #[test]
    fn client_is_not_closed_for_a_reply_that_arrived_earlier() {
        let now = Instant::now();
        let mut clients = one_client_that_sent(now);
        clients.close(0, now + TIMEOUT);
        assert!(!clients.was_closed(1, now + TIMEOUT / 2));
        assert!(clients.was_closed(1, now + TIMEOUT));
        assert!(!clients.was_closed(2, now + TIMEOUT));
    }

    #[test]
    fn clients_of_a_killed_node_pause_until_it_restarts() {
        let now = Instant::now();
        let mut clients = Clients::new(4, 2, TIMEOUT, Pcg64Mcg::seed_from_u64(1));
        let busy = clients.draw_idle().unwrap();
        let (client, msg_id) = clients.send(busy, now, 42);
        let node = busy % 2;
        let interrupted = clients.suspend(node);
        assert_eq!(interrupted.iter().map(|outstanding| outstanding.row).collect::<Vec<_>>(), [busy]);
        clients.replace(busy);
        assert!(!clients.any_outstanding() && clients.timed_out(now + TIMEOUT).is_none());
        assert!(matches!(clients.answered(client, msg_id), Matched::Late));

        let mut drawn: Vec<usize> = std::iter::from_fn(|| clients.draw_idle()).collect();
        drawn.sort_unstable();
        assert_eq!(drawn, [1 - node, 3 - node]);
        clients.wake(node);
        let mut drawn: Vec<usize> = std::iter::from_fn(|| clients.draw_idle()).collect();
        drawn.sort_unstable();
        assert_eq!(drawn, [node, 2 + node]);
    }

    #[test]
    fn reply_to_an_unknown_request_is_an_error() {
        let mut clients = one_client_that_sent(Instant::now());
        for (client, in_reply_to) in [(1, 2), (1, 0), (2, 1)] {
            assert!(matches!(clients.answered(client, in_reply_to), Matched::Wrong(_)));
        }
    }
}
