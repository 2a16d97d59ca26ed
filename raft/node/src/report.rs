//! How a worker tells its node what it has done. It need not know the main loop for that.

use std::sync::Arc;

use crate::error::StopReason;

/// Takes the report of a worker, or the failure that stops its node. Does not block.
pub(crate) type Reporter<R> = Arc<dyn Fn(Result<R, StopReason>) + Send + Sync>;
