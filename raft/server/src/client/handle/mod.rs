//! The public handles, which deal with types, encoding and the caller's timeout, and know nothing of servers.
//!
//! A [`group`] handle encodes a command ([`call`]) or a query ([`read`]), adds it to its [queue](super::queue), and
//! waits for the result or returns it as [`pending`]. A server's [`local_group`] adds a change [`feed`] and
//! [`leadership`] changes. The [`builder`] configures a client's connections.

pub(super) mod builder;
mod call;
pub(super) mod feed;
pub(super) mod group;
pub(super) mod leadership;
pub(super) mod local_group;
pub(super) mod pending;
mod read;
