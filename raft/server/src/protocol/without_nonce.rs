//! Decodes a [`Bootstrap`](PeerRequest::Bootstrap) request whose initial members have [no nonce](Nonce::Absent).
//!
//! Postcard does not mark an omitted field, so such a request fails to decode as a [`Request`]. It cannot be mistaken
//! for one: the sender's clock would have to be less than 128 ms after 1970.

use serde::Deserialize;

use super::{BootstrapState, PeerRequest, Request};
use crate::{
    metadata::{InitialMember, InitialMembers, Nonce, ServerId},
    state::InitialState,
    util::codec,
};

/// The positions of [`Request::Peer`] and of [`PeerRequest::Bootstrap`] in their enums.
const VARIANTS: [u8; 2] = [3, 0];

#[derive(Deserialize)]
struct Bootstrap {
    variants: [u8; 2],
    from: String,
    state: State,
    clock_ms: u64,
}

/// A [`BootstrapState`], up to the last variant that has members.
#[derive(Deserialize)]
enum State {
    Proposed,
    Prepared { members: Members, initial_state: InitialState, has_given_up: bool },
    Created(Members, Option<InitialState>),
}

#[derive(Deserialize)]
struct Members {
    first_node: ServerId,
    members: Vec<InitialMember>,
}

impl From<Members> for InitialMembers {
    fn from(Members { first_node, members }: Members) -> Self {
        Self { first_node, members, nonce: Nonce::Absent }
    }
}

pub(super) fn decode_bootstrap(message: &[u8]) -> Option<Request> {
    let Ok(Bootstrap { variants: VARIANTS, from, state, clock_ms }) = codec::decode(message) else {
        return None;
    };
    let state = match state {
        State::Proposed => return None,
        State::Prepared { members, initial_state, has_given_up } => {
            BootstrapState::Prepared { members: members.into(), initial_state, has_given_up }
        }
        State::Created(members, initial_state) => BootstrapState::Created(members.into(), initial_state),
    };
    Some(PeerRequest::Bootstrap { from, state, clock_ms }.into())
}
