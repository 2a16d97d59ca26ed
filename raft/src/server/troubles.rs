//! The problems that a client has with the servers of its cluster.

use std::{collections::BTreeMap, fmt};

/// The latest problem with each server, by its address. If no server can answer, the error contains all of them.
#[derive(Clone, Default)]
pub(super) struct Troubles(BTreeMap<String, String>);

impl Troubles {
    pub(super) fn note(&mut self, server: &str, trouble: impl Into<String>) {
        self.0.insert(server.to_owned(), trouble.into());
    }

    /// Removes the problem with this server, because the server works again.
    pub(super) fn clear(&mut self, server: &str) {
        self.0.remove(server);
    }
}

impl fmt::Display for Troubles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("no server has answered yet");
        }
        for (place, (server, trouble)) in self.0.iter().enumerate() {
            write!(f, "{}{server}: {trouble}", if place > 0 { "; " } else { "" })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_trouble_with_each_server_is_shown() {
        let mut troubles = Troubles::default();
        assert_eq!(troubles.to_string(), "no server has answered yet");
        troubles.note("b", "it has stopped");
        troubles.note("a", "it knows no leader");
        troubles.note("b", "connection refused");
        assert_eq!(troubles.to_string(), "a: it knows no leader; b: connection refused");
        troubles.clear("a");
        assert_eq!(troubles.to_string(), "b: connection refused");
    }
}
