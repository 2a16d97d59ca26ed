//! How requests reach other servers: a [`Router`] for each group chooses the server, and all routers share
//! one [`ConnectionPool`].

mod cluster_pin;
mod download;
mod forwarder;
mod group_ref;
mod pool;
mod router;
mod stream;

pub(crate) use self::{
    cluster_pin::ClusterPin,
    download::Download,
    forwarder::Forwarder,
    group_ref::GroupRef,
    pool::{Connection, ConnectionPool, RpcError, value_in},
    router::{Preference, Router},
    stream::RpcResult,
};
