//! How a server finds its cluster: once at its first start, and again whenever addresses change.
//!
//! 1. A server with a new directory blocks in [`join`], which `server/startup.rs` calls.
//! 2. If it is an initial member, it agrees with the others on the cluster, by the two-phase [`protocol`].
//! 3. Otherwise it asks a member to admit it. That member's [`registration`] adds it to the metadata as a learner, and
//!    [`membership`](super::membership) promotes it once it has caught up.
//! 4. A running server that cannot reach a peer searches for it through [`discovery`]. If its own address has changed,
//!    it records the new one through [`registration`].
//! 5. [`rivals`] reports a second cluster at the addresses where this server expects its own.

mod discovery;
mod join;
mod protocol;
mod registration;
mod rivals;

pub(crate) use self::{
    discovery::{Discovery, discover, serve_announce},
    join::{Join, JoinService},
    registration::Registrar,
    rivals::{Rival, RivalDetector, find_rival},
};
