//! Bootstrapping or joining a cluster before a server can run. Both block the thread that starts the server.

mod bootstrap;
mod join;

pub(crate) use self::join::{Join, JoinService, check_clocks};
