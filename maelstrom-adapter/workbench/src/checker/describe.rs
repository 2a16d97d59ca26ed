//! Formatting helpers for problem reports.

use std::time::Duration;

use crate::{
    cluster::node_names::Names,
    history::{Operation, Outcome},
};

/// The maximum number of operations listed in an explanation.
pub(super) const SHOWN: usize = 4;

/// Formats an operation as one line: client, node, time span and `what`.
pub(super) fn line<Q, A>(operation: &Operation<Q, A>, names: &Names, what: &str) -> String {
    let node = usize::try_from(operation.node).unwrap_or(usize::MAX);
    let end = match operation.outcome {
        Outcome::Ok(_) | Outcome::Failed(_) => format!("{:.6} s", seconds(operation.end)),
        Outcome::Unknown(_) => "no response".to_owned(),
    };
    let client = format!("c{} at {}", operation.client, names.of(node));
    format!("  {client:<11} {:>12.6} s … {end:<14} {what}\n", seconds(operation.call))
}

/// Converts a history timestamp to seconds.
pub(super) fn seconds(nanoseconds: u64) -> f64 {
    Duration::from_nanos(nanoseconds).as_secs_f64()
}

/// Formats a count with a pluralized noun, such as `1 lost element` or `2 lost elements`.
pub(super) fn count(number: usize, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

/// Formats the first few values, such as `3, 5, 8, … (12 in total)`.
pub(super) fn list<T: ToString>(values: &[T]) -> String {
    const LISTED: usize = 12;
    let listed: Vec<String> = values.iter().take(LISTED).map(T::to_string).collect();
    let more =
        if values.len() > LISTED { format!(", … ({} in total)", values.len()) } else { String::new() };
    format!("{}{more}", listed.join(", "))
}

/// Formats latency percentiles in milliseconds.
pub(super) fn latencies(mut nanoseconds: Vec<u64>) -> String {
    nanoseconds.sort_unstable();
    let at = |part: usize| {
        let place = (nanoseconds.len() * part / 100).min(nanoseconds.len().saturating_sub(1));
        let milliseconds = nanoseconds.get(place).map_or(0.0, |latency| seconds(*latency) * 1000.0);
        format!("{milliseconds:.0} ms")
    };
    format!("p50 {}, p95 {}, p99 {}, max {}", at(50), at(95), at(99), at(100))
}
