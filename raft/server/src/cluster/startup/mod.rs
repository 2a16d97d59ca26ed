//! What a server must agree on with the others before it runs. The thread that starts the server blocks
//! meanwhile.

mod bootstrap;
mod join;

pub(crate) use self::join::{Join, JoinService, check_clocks};
