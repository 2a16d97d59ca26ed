//! The problems that a client has with the servers of its cluster.

use std::fmt;

/// The address of each server and its latest problem, in the order in which the problems have occurred.
/// If no server can respond, the error contains all of them.
#[derive(Clone, Default)]
pub(super) struct LastErrors(Vec<(String, String)>);

impl LastErrors {
    pub(super) fn record(&mut self, server: &str, error: impl Into<String>) {
        self.clear(server);
        self.0.push((server.to_owned(), error.into()));
    }

    /// Removes the problem with this server, because the server works again.
    pub(super) fn clear(&mut self, server: &str) {
        self.0.retain(|(other, _)| other != server);
    }

    pub(super) fn contains(&self, error: &str) -> bool {
        self.0.iter().any(|(_, other)| other == error)
    }

    /// Returns a number that is the greater the more recently the server has failed, and 0 if it works.
    pub(super) fn order_of(&self, server: &str) -> usize {
        self.0.iter().position(|(other, _)| other == server).map_or(0, |place| place + 1)
    }
}

impl fmt::Display for LastErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut errors = self.0.clone();
        errors.sort();
        let errors: Vec<_> = errors.iter().map(|(server, error)| format!("{server}: {error}")).collect();
        if errors.is_empty() {
            f.write_str("no server has answered yet")
        } else {
            f.write_str(&errors.join("; "))
        }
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
