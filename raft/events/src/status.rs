//! What an operator needs to know about a log.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Limit, Position};

/// The size of a log, and the progress of its consumers. [`EventSource::status`](crate::EventSource::status) returns it.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogStatus {
    /// The position of the last event.
    pub position: Position,
    /// The total weight of the kept events. Alert before it reaches the limit.
    pub weight: u64,
    /// The log's limit.
    pub limit: Limit,
    /// The number of events that each consumer has yet to acknowledge.
    pub backlogs: BTreeMap<String, u64>,
}
