//! Routes requests to other servers. A per-group [`Router`] chooses the server, and all routers share one
//! [`ConnectionPool`].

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
