//! Carries requests to other servers, for clients and controllers alike.
//!
//! 1. A group's [`router`] chooses the server. A controller that knows the server skips this step.
//! 2. The [`pool`] has one [`Connection`] for each server, which redials as needed. [`seeds`] expands DNS names.
//!    [`cluster_pin`] and [`ambiguity`] keep it from dialing into another cluster.
//! 3. A [`stream`] is one TCP connection. It frames the requests, and notices when the server goes silent.
//!
//! A [`download`] has a TCP connection of its own.
//!
//! Locks nest only in this order: a `Router`, its `ConnectionPool`, a `Connection`, its `Stream`. No callback and no
//! application code runs under any of them.

#![expect(clippy::wildcard_enum_match_arm, reason = "most kinds of responses are treated alike")]

mod ambiguity;
mod cluster_pin;
mod download;
mod pool;
mod router;
mod seeds;
mod stream;

pub(crate) use self::{
    cluster_pin::ClusterPin,
    download::Download,
    pool::{Attempt, Connection, ConnectionPool},
    router::{
        Router,
        failover::Preference,
        group_ref::GroupRef,
        last_errors::{Diagnosis, Outage},
    },
    seeds::{expand_seed, expand_seeds},
};
