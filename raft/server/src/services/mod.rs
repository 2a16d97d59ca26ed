//! The four **services**, which own what the [controllers](crate::cluster) share, and the threads that run controllers.
//!
//! | service | file | job |
//! |---|---|---|
//! | [`MetadataStore`] | [`metadata_store`] | reads and changes the cluster's metadata |
//! | [`Peers`] | [`peers`] | sends requests to the cluster's servers |
//! | [`Replicas`] | `replica/replicas.rs` | starts, finds and stops this server's replicas |
//! | [`Runtime`] | `replica/runtime.rs` | lends the log and the node threads to replicas and controllers until shutdown |
//!
//! No service imports a controller. A request that a server sends to itself still reaches one, as a peer's request
//! would: `Peers` passes it to the dispatcher, which it knows only as a trait object.
//!
//! Controllers run as async loops on the [`reconciler`] thread, or on [`workers`] of their own if they block. They
//! share the timeouts in [`timing`], and blocking operations share the loop in [`retry`](mod@retry).

mod metadata_store;
mod peers;
pub(crate) mod reconciler;
mod retry;
mod timing;
mod workers;

use std::sync::Arc;

pub(crate) use self::{
    metadata_store::{MetadataStore, UndecodableReply},
    peers::Peers,
    reconciler::Ticker,
    retry::retry,
    timing::{
        CATCH_UP_TIMEOUT, CHECK_INTERVAL, COPY_TIMEOUT, GRACE_PERIOD, OPERATION_TIMEOUT, PAUSE_MAX,
        PROBE_TIMEOUT, RESPONSE_TIMEOUT,
    },
    workers::Workers,
};
use crate::{
    health::Conditions,
    replica::{GroupConfig, Replicas, Runtime, Stores},
};

/// What controllers are built from. Each one keeps only the parts that it uses.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) stores: Stores,
    pub(crate) conditions: Conditions,
    /// The settings of the main group.
    pub(crate) config: Arc<GroupConfig>,
}
