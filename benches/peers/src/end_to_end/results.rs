//! Turns a load's measurements into report rows and notes.

use super::cluster::Cost;
use crate::report::{Better, Row, Spread};

/// Returns rows with both stores' per-round throughput, latencies and CPU time.
pub(super) fn rows(case: &str, [ours, theirs]: &[Vec<Cost>; 2]) -> [Row; 4] {
    let row = |what: &str, unit, better, value: &dyn Fn(&Cost) -> f64| Row {
        case: format!("{case}{what}"),
        unit,
        better,
        ours: ours.iter().map(value).collect(),
        theirs: theirs.iter().map(value).collect(),
    };
    [
        row("", "1/s", Better::Higher, &|cost| cost.measured.rate()),
        row(" p50", "µs", Better::Lower, &|cost| cost.measured.latency(500)),
        row(" p99.9", "µs", Better::Lower, &|cost| cost.measured.latency(999)),
        row(" cpu", "µs", Better::Lower, &|cost| cost.servers),
    ]
}

/// Returns a note with the clients' CPU time and the number of elections.
pub(super) fn note(costs: &[Vec<Cost>; 2]) -> String {
    let [ours, theirs] = costs.each_ref().map(|costs| {
        let client = Spread::of(&costs.iter().map(|cost| cost.client).collect::<Vec<_>>()).median;
        format!("{client:.1} µs, {} elections", costs.iter().map(|cost| cost.elections).sum::<u64>())
    });
    format!("our client {ours}; the peer's client {theirs}")
}
