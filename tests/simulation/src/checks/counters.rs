//! Checks that a server's counters never decrease while its process runs. Prometheus would treat a decrease
//! as a restart and show a spike.

use std::{collections::BTreeMap, time::Duration};

use quorate_simulator::{
    context::local,
    os::heap,
    servers::program::Program,
    violation::{BrokenGuarantee, ensure},
};

/// The metrics scrape interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// The counters of each host's current server process.
#[derive(Default)]
struct Scrapes {
    by_host: BTreeMap<usize, Counters>,
}

/// The counters that one server process has exported.
#[derive(Default)]
struct Counters {
    due: Duration,
    /// The latest value of each series, including series that are no longer exported.
    values: BTreeMap<String, f64>,
}

/// Forgets the counters of the host's previous process.
pub(crate) fn reset(host: usize) {
    heap::uncounted(|| local::<Scrapes>().borrow_mut().by_host.remove(&host));
}

/// Scrapes the server's metrics once per [`INTERVAL`], and compares them with the previous values.
pub(crate) fn check(Program { context, server, host, .. }: &Program) {
    if with_counters(*host, |counters| context.now() < counters.due) {
        return;
    }
    with_counters(*host, |counters| counters.due = context.now() + INTERVAL);
    let page = server.render_metrics();
    context.report(0, with_counters(*host, |counters| counters.compare(&page)));
}

fn with_counters<T>(host: usize, access: impl FnOnce(&mut Counters) -> T) -> T {
    heap::uncounted(|| access(local::<Scrapes>().borrow_mut().by_host.entry(host).or_default()))
}

impl Counters {
    fn compare(&mut self, page: &str) -> Result<(), BrokenGuarantee> {
        let mut is_counter = false;
        for line in page.lines() {
            if line.starts_with('#') {
                // The `# TYPE` line is the last comment before the samples. Histogram samples are counters
                // too.
                is_counter = line.ends_with(" counter") || line.ends_with(" histogram");
            } else if is_counter && let Some((series, value)) = line.rsplit_once(' ') {
                let value = value.parse().unwrap_or(f64::NAN);
                let before = self.values.insert(series.to_owned(), value).unwrap_or_default();
                let message = || format!("{series} decreased from {before} to {value}");
                ensure(value >= before, "monotonicity of counters", message)?;
            }
        }
        Ok(())
    }
}
