//! The text report: statistics, followed by the verdict on the last line.

pub(crate) mod console;
pub(crate) mod diagram;
pub(crate) mod error_counts;
pub(crate) mod replay;
pub(crate) mod statistics;
pub(crate) mod store;
pub(crate) mod timeline;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use crate::{
    history::Findings,
    network::journal::MessageCounts,
    report::statistics::{Counts, ratio},
    run::Finished,
};

/// The maximum number of problems explained in detail. The rest are only counted.
const EXPLAINED: usize = 5;

/// Returns the full report. `replay` is the command that replays the run.
pub(crate) fn report(
    finished: &Finished,
    counts: &MessageCounts,
    findings: &Findings,
    seed: u64,
    replay: &str,
) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(text, "seed: {seed}");
    operations(&mut text, finished);
    messages(&mut text, counts, finished.statistics.total.all());
    faults(&mut text, finished);
    for remark in &findings.remarks {
        let _ = writeln!(text, "{remark}");
    }
    conclusion(&mut text, finished, findings, replay);
    text
}

/// Returns the length of the longest name, for column alignment.
fn width<'a>(names: impl IntoIterator<Item = &'a String>) -> usize {
    names.into_iter().map(String::len).max().unwrap_or_default().max("with clients".len())
}

fn line(name: &str, width: usize, counts: Counts) -> String {
    let Counts { ok, failed, unknown } = counts;
    format!("  {name:<width$} {:>9} = {ok:>9} ok, {failed:>9} failed, {unknown:>6} unknown", counts.all())
}

fn operations(text: &mut String, finished: &Finished) {
    let statistics = &finished.statistics;
    let total = statistics.total;
    let count = total.all();
    let rate = ratio(count, finished.duration) * 1e9;
    let seconds = Duration::from_nanos(finished.duration).as_secs_f64();
    let _ = writeln!(text, "operations: {count} in {seconds:.1} s, {rate:.0} ops/s");
    let width = width(statistics.kinds.keys());
    for (kind, counts) in &statistics.kinds {
        let _ = writeln!(text, "{}", line(kind, width, *counts));
    }
    let _ = writeln!(text, "{}", line("all", width, total));
    let _ = writeln!(
        text,
        "availability: {:.4} ok, {:.4} served (ok, or precondition not met)",
        ratio(total.ok, count),
        ratio(statistics.served, count)
    );
    let _ = writeln!(
        text,
        "latency of ok operations: p50 {:.2} ms, p95 {:.2} ms, p99 {:.2} ms, max {:.2} ms",
        statistics.latency(0.5),
        statistics.latency(0.95),
        statistics.latency(0.99),
        statistics.latency(1.0),
    );
}

fn messages(text: &mut String, counts: &MessageCounts, operations: u64) {
    let between_nodes: u64 = counts.between_nodes.values().sum();
    let with_clients: u64 = counts.with_clients.values().sum();
    let per_operation = ratio(between_nodes, operations);
    let _ = writeln!(text, "messages: {between_nodes} between nodes, {per_operation:.2} per operation");
    let width = width(counts.between_nodes.keys());
    for (kind, count) in &counts.between_nodes {
        let _ = writeln!(text, "  {kind:<width$} {count:>9}");
    }
    let _ = writeln!(text, "  {:<width$} {with_clients:>9}", "with clients");
}

fn faults(text: &mut String, finished: &Finished) {
    let mut kinds: BTreeMap<String, u64> = BTreeMap::new();
    for fault in &finished.faults {
        *kinds.entry(format!("{:?}", fault.kind).to_lowercase()).or_default() += 1;
    }
    let list: Vec<String> = kinds.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    let list = if list.is_empty() { "none".to_owned() } else { list.join(", ") };
    let _ = writeln!(text, "faults: {list}");
    if let Some(interval) = finished.shortened_interval {
        let _ = writeln!(
            text,
            "the run is too short for --nemesis-interval, so it used {:.1} s; raise --time-limit for longer faults",
            interval.as_secs_f64()
        );
    }
    restarts(text, finished);
    let Some(heal) = finished.statistics.last_heal else { return };
    let first = finished.statistics.first_success_after_heal;
    let recovery = first.map_or("no operation succeeded afterward".to_owned(), |end| {
        format!("{:.1} ms", Duration::from_nanos(end - heal).as_secs_f64() * 1000.0)
    });
    let _ = writeln!(text, "time from last heal to first success: {recovery}");
}

/// Reports how long restarted nodes took to respond to `init`, which includes recovery from disk.
fn restarts(text: &mut String, finished: &Finished) {
    if finished.restarts.is_empty() {
        return;
    }
    let mut delays: Vec<u64> = finished
        .restarts
        .iter()
        .filter_map(|restart| Some(restart.up?.saturating_sub(restart.start)))
        .collect();
    delays.sort_unstable();
    let milliseconds = |delay: Option<&u64>| {
        let delay = delay.copied().unwrap_or_default();
        Duration::from_nanos(delay).as_secs_f64() * 1000.0
    };
    let _ = writeln!(
        text,
        "restarts: {}, {} completed before the next kill; startup time p50 {:.1} ms, max {:.1} ms",
        finished.restarts.len(),
        delays.len(),
        milliseconds(delays.get(delays.len() / 2)),
        milliseconds(delays.last()),
    );
    let interrupted = finished.statistics.interrupted;
    let _ = writeln!(text, "operations interrupted by a kill: {interrupted}");
}

fn conclusion(text: &mut String, finished: &Finished, findings: &Findings, replay: &str) {
    let counts = format!("{} ops, {} faults", finished.statistics.total.all(), finished.faults.len());
    let Some((first, others)) = findings.problems.split_first() else {
        let _ = writeln!(text, "verdict: valid ({counts})");
        return;
    };
    for problem in findings.problems.iter().take(EXPLAINED) {
        let separator = if problem.explanation.is_empty() { "" } else { ": " };
        let _ = writeln!(text, "{}{separator}{}", problem.summary, problem.explanation.trim_end());
    }
    if others.len() >= EXPLAINED {
        let _ = writeln!(text, "… and {} more problems", findings.problems.len() - EXPLAINED);
    }
    let _ = writeln!(text, "to replay the same operations and faults (node timing will differ):");
    let _ = writeln!(text, "  {replay}");
    let more = match others.len() {
        0 => String::new(),
        1 => ", and 1 more problem".to_owned(),
        count => format!(", and {count} more problems"),
    };
    let _ = writeln!(text, "verdict: INVALID {}{more} ({counts})", first.summary);
}
