//! Routes requests to other servers. A per-group [`Router`] chooses the server, and all routers share one
//! [`ConnectionPool`].

mod ambiguity;
mod cluster_pin;
mod download;
mod failover;
mod forwarder;
mod group_ref;
mod last_errors;
mod pool;
mod router;
mod seeds;
mod stream;

pub(crate) use self::{
    cluster_pin::ClusterPin,
    download::Download,
    failover::Preference,
    forwarder::Forwarder,
    group_ref::GroupRef,
    last_errors::{Diagnosis, Outage},
    pool::{Attempt, Connection, ConnectionPool},
    router::Router,
    seeds::{expand_seed, expand_seeds},
};
