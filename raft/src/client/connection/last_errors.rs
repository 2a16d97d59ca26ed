//! The problems that a client has with the servers of its cluster.

use std::{collections::BTreeMap, fmt};

/// The latest problem with each server. If no server can respond, the error contains all of them.
#[derive(Clone, Default)]
pub(super) struct LastErrors {
    /// By the server's address. The numbers tell the order in which the problems have occurred.
    errors: BTreeMap<String, (u64, String)>,
    count: u64,
}

impl LastErrors {
    pub(super) fn record(&mut self, server: &str, error: impl Into<String>) {
        self.count += 1;
        self.errors.insert(server.to_owned(), (self.count, error.into()));
    }

    /// Removes the problem with this server, because the server works again.
    pub(super) fn clear(&mut self, server: &str) {
        self.errors.remove(server);
    }

    pub(super) fn contains(&self, error: &str) -> bool {
        self.errors.values().any(|(_, other)| other == error)
    }

    /// Returns a number that is the greater the more recently the server has failed, and 0 if it works.
    pub(super) fn order_of(&self, server: &str) -> u64 {
        self.errors.get(server).map_or(0, |(order, _)| *order)
    }
}

impl fmt::Display for LastErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.errors.is_empty() {
            return f.write_str("no server has answered yet");
        }
        for (place, (server, (_, error))) in self.errors.iter().enumerate() {
            write!(f, "{}{server}: {error}", if place > 0 { "; " } else { "" })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_error_of_each_server_is_shown_and_the_latest_one_is_tried_last() {
        let mut errors = LastErrors::default();
        assert_eq!(errors.to_string(), "no server has answered yet");
        errors.record("b", "it has stopped");
        errors.record("a", "it knows no leader");
        errors.record("b", "connection refused");
        assert_eq!(errors.to_string(), "a: it knows no leader; b: connection refused");
        assert!(errors.order_of("c") < errors.order_of("a") && errors.order_of("a") < errors.order_of("b"));
        errors.clear("a");
        assert_eq!(errors.to_string(), "b: connection refused");
    }
}
