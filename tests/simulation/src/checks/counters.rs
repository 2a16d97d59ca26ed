//! Checks that a server's counters never decrease while its process runs. Prometheus would treat a decrease
//! as a restart and show a spike.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    os::heap,
    servers::{api::AnyServer, shared::Context},
    violation::{BrokenGuarantee, ensure},
};

/// The metrics scrape interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// The counters that one server process has exported.
#[derive(Default)]
pub(in crate::servers) struct Counters {
    due: Duration,
    /// The latest value of each series, including series that are no longer exported.
    values: BTreeMap<String, f64>,
}

impl Counters {
    /// Scrapes the server's metrics once per [`INTERVAL`], and compares them with the previous values.
    pub(in crate::servers) fn check(&mut self, context: &Context, server: &dyn AnyServer) {
        if context.now() < self.due {
            return;
        }
        self.due = context.now() + INTERVAL;
        let page = server.render_metrics();
        let checked = heap::uncounted(|| self.compare(&page));
        context.report(0, checked);
    }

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
