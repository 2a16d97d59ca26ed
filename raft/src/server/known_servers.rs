//! The servers that a client knows, in the order in which it tries them.

use super::protocol::{Answer, Reason, Servers};

/// The servers that a client knows.
pub(super) struct KnownServers {
    /// The servers that the user has given. They are never removed, because the cluster may list the others with
    /// addresses that the client cannot reach.
    given: Vec<String>,
    /// The servers of the cluster, from the latest answer of one of them.
    learned: Vec<String>,
    /// The server that the client has used last.
    last: Option<String>,
    /// Whether that server has failed. In this case the client tries it last, otherwise first.
    has_failed: bool,
}

/// The server that a client uses after an answer.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Next {
    /// The same server.
    Stay,
    /// The leader, at this address.
    Follow(String),
    /// Another server, for this reason.
    GoOn(&'static str),
}

impl KnownServers {
    pub(super) fn new(given: Vec<String>) -> Self {
        Self { given, learned: Vec::new(), last: None, has_failed: false }
    }

    /// Notes that the client no longer uses the server at `address`, and whether that server has failed.
    pub(super) fn leave(&mut self, address: &str, has_failed: bool) {
        (self.last, self.has_failed) = (Some(address.to_owned()), has_failed);
    }

    /// Returns all servers in the order in which the client tries them.
    pub(super) fn in_order(&self) -> Vec<String> {
        let mut addresses: Vec<String> = Vec::new();
        for address in self.learned.iter().chain(&self.given) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        if let Some(last) = addresses.iter().position(|address| Some(address) == self.last.as_ref()) {
            addresses.rotate_left(last + usize::from(self.has_failed));
        }
        addresses
    }

    /// Processes an answer of the server at `address`, and returns which server to use next.
    pub(super) fn learn(&mut self, address: &str, answer: &Answer) -> Next {
        let follow = |leader: &Option<String>| {
            let leader = leader.as_ref().filter(|leader| !leader.is_empty() && *leader != address);
            leader.map_or(Next::Stay, |leader| Next::Follow(leader.clone()))
        };
        match answer {
            Answer::Servers(Servers { addresses, leader }) => {
                // A server that was just started returns no addresses, because it does not know them yet.
                if !addresses.is_empty() {
                    self.learned = addresses.iter().filter(|address| !address.is_empty()).cloned().collect();
                }
                follow(leader)
            }
            Answer::Refused { leader: leader @ Some(_), .. } => follow(leader),
            _ => trouble_of(answer).map_or(Next::Stay, Next::GoOn),
        }
    }
}

/// Returns what is wrong with a server that gives this answer.
fn trouble_of(answer: &Answer) -> Option<&'static str> {
    match answer {
        Answer::Refused { reason: Reason::NoLeader, .. } => Some("it knows no leader"),
        Answer::Refused { reason: Reason::ReadTimeout, .. } => {
            Some("it knows no leader, or its state machine is busy")
        }
        Answer::Refused { reason: Reason::Stopped, .. } => Some("it has stopped"),
        Answer::Unknown => Some("it could not reach a majority of the servers"),
        Answer::NoMember => Some("it does not belong to a cluster yet"),
        Answer::NoGroup => Some("it knows no group with this name"),
        Answer::Removed => Some("it was removed from the cluster"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_failed_is_tried_last_and_the_given_ones_are_never_forgotten() {
        let owned =
            |addresses: &[&str]| addresses.iter().map(|address| (*address).to_owned()).collect::<Vec<_>>();
        let mut servers = KnownServers::new(owned(&["a", "b"]));
        assert_eq!(servers.in_order(), ["a", "b"]);
        let answer =
            Answer::Servers(Servers { addresses: owned(&["b", "", "c"]), leader: Some("c".to_owned()) });
        assert_eq!(servers.learn("a", &answer), Next::Follow("c".to_owned()));
        assert_eq!(servers.learn("c", &answer), Next::Stay);
        assert_eq!(
            servers.learn("c", &Answer::Servers(Servers { addresses: Vec::new(), leader: None })),
            Next::Stay
        );
        servers.leave("c", false);
        assert_eq!(servers.in_order(), ["c", "a", "b"]);
        servers.leave("c", true);
        assert_eq!(servers.in_order(), ["a", "b", "c"]);
        assert_eq!(servers.learn("c", &Answer::NoMember), Next::GoOn("it does not belong to a cluster yet"));
    }
}
