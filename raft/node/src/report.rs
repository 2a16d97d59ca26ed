//! The callback through which a worker reports to its node without depending on the main loop.

use std::sync::Arc;

use crate::error::StopReason;

/// Receives a worker's report, or the failure that stops its node. Does not block.
pub(crate) type Reporter<R> = Arc<dyn Fn(Result<R, StopReason>) + Send + Sync>;
