//! Fencing tokens, which let an external resource recognize the latest leader.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::consensus::Term;

/// A fencing token: a number that identifies a leader. A later leader always has a greater one.
///
/// Send the token with every write that only the leader may perform. The resource remembers the highest token
/// it has seen and rejects writes with a lower one, so a deposed leader that is unaware of its replacement
/// can do no harm.
///
/// Tokens are ordered by epoch, then by term, and display as `epoch-term`, such as `0-7`. For serde, and for
/// resources that support only numbers, a token is the pair `(epoch, term)`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct FencingToken {
    /// The epoch, which is compared first. Terms restart at 1 when a cluster is recreated, so the new cluster
    /// needs a higher epoch. A `Server` derives the epoch from the clock when a cluster is created, and
    /// stores it in the replicated state (`Group::begin_epoch`). Other nodes use
    /// [`Options::epoch`](crate::Options::epoch), or the epoch of their [import](crate::Export::import).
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
    fn tokens_order_by_epoch_then_term() {
        let token = |epoch, term| FencingToken::from((epoch, term));
        assert!(token(1, 2) > token(0, 9));
        assert!(token(1, 3) > token(1, 2));
    }

    #[test]
    fn token_prints_and_encodes_as_its_two_numbers() {
        let token = FencingToken { epoch: 3, term: Term(7) };
        assert_eq!(token.to_string(), "3-7");
        let mut buffer = [0; 8];
        let bytes = postcard::to_slice(&token, &mut buffer).unwrap();
        assert_eq!(bytes, [3, 7]);
        assert_eq!(postcard::from_bytes::<FencingToken>(bytes), Ok(token));
    }
}
