//! The services, which own what the [controllers](crate::cluster) share.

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
use crate::replica::{GroupConfig, Replicas, Runtime, Stores};

/// What controllers are built from. Each one keeps only the parts that it uses.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) metadata: Arc<MetadataStore>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) stores: Stores,
    /// The settings of the main group.
    pub(crate) config: Arc<GroupConfig>,
}
