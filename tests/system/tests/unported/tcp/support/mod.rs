//! What the tests of the TCP transport share: a cluster, a proxy, and a transport that records what arrives.

pub(crate) mod cluster;
pub(crate) mod proxy;
pub(crate) mod recorder;
pub(crate) mod statistics;
