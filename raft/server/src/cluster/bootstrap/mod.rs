//! Bootstrapping or joining a cluster before a server can run. Both block the thread that starts the server.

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
