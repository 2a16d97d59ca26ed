//! A node's metrics, in Prometheus format.
//!
//! [`Handle::metrics`](crate::Handle::metrics) returns the [`Metrics`] of a node, and
//! [`render`](Metrics::render) creates the page:
//!
//! ```
//! # use quorate_node::{
//! #     Node, BoxError, consensus::{EntryId, MemStorage, NodeId, WriteSnapshotFn},
//! #     transport::MemNetwork,
//! # };
//! # use quorate_node::StateMachine;
//! # use bytes::Bytes;
//! # struct Nothing;
//! # impl StateMachine for Nothing {
//! #     type Reply = ();
//! #     type Query = ();
//! #     type Answer = ();
//! #     fn apply(&mut self, _: EntryId, _: &Bytes) -> Result<(), BoxError> { Ok(()) }
//! #     fn query(&self, (): ()) {}
//! #     fn snapshot(&self) -> WriteSnapshotFn { Box::new(|_| Ok(())) }
//! #     fn restore(&mut self, _last: EntryId, _: &mut dyn std::io::Read) -> Result<(), BoxError> { Ok(()) }
//! # }
//! # let network = MemNetwork::new();
//! # let storage = MemStorage::with_voters([NodeId(1)]);
//! # let node = Node::start(NodeId(1), Nothing, storage, network.transport(NodeId(1)))?;
//! let page = node.handle().metrics().render();
//! assert!(page.contains("quorate_running{node=\"n1\"} 1\n"));
//! # Ok::<(), quorate_node::StartError>(())
//! ```
//!
//! Serve the page over HTTP with the content type [`CONTENT_TYPE`]. `docs/metrics.md` describes all metrics.
//! Transports, storage backends and applications can add their own with [`Metrics::add`].
//!
//! Recording metrics on the command path takes no locks and does not allocate. Values that are part of the
//! node's status are read when the page is rendered.

pub(crate) mod durations;
mod encoder;
mod histogram;
pub(crate) mod node;

use std::{borrow::Cow, fmt, sync::Arc};

// The official Prometheus client. It is only used to write the format, and starts no server or thread.
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, text},
    registry::Registry,
};

pub use encoder::{Encoder, MetricSource};
pub use histogram::Histogram;

use crate::{consensus::NodeId, env::sync::Mutex};

/// The HTTP content type of the metrics page.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The metrics of a node. Clones refer to the same node.
#[derive(Clone)]
pub struct Metrics {
    node: NodeId,
    own: Arc<dyn MetricSource>,
    pub(crate) added: Arc<AddedSources>,
}

/// The sources that were added to a node's own metrics.
pub(crate) type AddedSources = Mutex<Vec<Arc<dyn MetricSource>>>;

impl Metrics {
    /// Creates the metrics for `node` from one source. An application that runs a [`Node`](crate::Node) uses
    /// [`Handle::metrics`](crate::Handle::metrics) instead.
    pub fn new(node: NodeId, source: impl MetricSource) -> Self {
        Self { node, own: Arc::new(source), added: Arc::default() }
    }

    /// Adds a metric source. Sources are rendered in the order in which they were added.
    pub fn add(&self, source: impl MetricSource) {
        self.added.lock().push(Arc::new(source));
    }

    /// Renders a page with the current values.
    #[must_use]
    pub fn render(&self) -> String {
        let label = (Cow::from("node"), Cow::from(self.node.to_string()));
        let mut registry = Registry::with_labels([label].into_iter());
        registry.register_collector(Box::new(self.clone()));
        let mut page = String::new();
        // Writing to a string cannot fail.
        let _complete = text::encode(&mut page, &registry);
        page
    }
}

impl Collector for Metrics {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Encoder::new(encoder);
        self.own.collect(&mut out);
        // Release the lock before calling the sources, which may be slow.
        let added = self.added.lock().clone();
        for source in &added {
            source.collect(&mut out);
        }
        out.finish()
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").field("node", &self.node).finish_non_exhaustive()
    }
}
