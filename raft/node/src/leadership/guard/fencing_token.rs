//! Fencing tokens, with which a resource recognizes the latest leader.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::consensus::Term;

/// A fencing token: a number that identifies a leader. A later leader always has a greater one.
///
/// Send it with every write that only the leader may do. The resource remembers the greatest token that it
/// has seen, and refuses writes with a smaller one. So a former leader that does not know yet that it was
/// replaced can do no harm.
///
/// Tokens are ordered by epoch, then by term. They print as `epoch-term`, such as `0-7`. For serde, and for
/// resources that only know numbers, a token is the pair of both numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct FencingToken {
    /// The epoch, which is compared first. If a cluster is set up again, its terms begin at 1 again, so it
    /// needs a greater epoch. A `Server` takes the epoch from the clock when a cluster is created, and keeps
    /// it in the replicated state (`Group::begin_epoch`). For other nodes, it is
    /// [`Options::epoch`](crate::Options::epoch).
    pub epoch: u64,
    /// The term of the leader.
    pub term: Term,
}

impl From<(u64, u64)> for FencingToken {
    fn from((epoch, term): (u64, u64)) -> Self {
        Self { epoch, term: Term(term) }
    }
}

impl From<FencingToken> for (u64, u64) {
    fn from(token: FencingToken) -> Self {
        (token.epoch, token.term.0)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.epoch, self.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_epoch_beats_a_later_term() {
        let token = |epoch, term| FencingToken::from((epoch, term));
        assert!(token(1, 2) > token(0, 9));
        assert!(token(1, 3) > token(1, 2));
    }

    #[test]
    fn a_token_prints_and_encodes_as_its_two_numbers() {
        let token = FencingToken { epoch: 3, term: Term(7) };
        assert_eq!(token.to_string(), "3-7");
        let mut buffer = [0; 8];
        let bytes = postcard::to_slice(&token, &mut buffer).unwrap();
        assert_eq!(bytes, [3, 7]);
        assert_eq!(postcard::from_bytes::<FencingToken>(bytes), Ok(token));
    }
}
