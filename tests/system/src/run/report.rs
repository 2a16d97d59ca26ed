//! The result of a test.

use std::{fmt, path::PathBuf, time::Duration};

/// The result of a test.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// How many rounds were begun.
    pub rounds: u32,
    /// How many servers were killed.
    pub kills: usize,
    /// How many servers were added, removed or emptied, and how often leadership was transferred.
    pub operations: usize,
    /// How many new clusters were started from a backup.
    pub restores: usize,
    /// How many new clusters were started with the data of surviving servers.
    pub recoveries: usize,
    /// How many writes were acknowledged.
    pub acknowledged: u64,
    /// For each failover, the longest time without an acknowledged write.
    pub gaps: Vec<Duration>,
    /// The violations that were found.
    pub violations: Vec<String>,
    /// The directory with the data and logs of the servers, if it was kept.
    pub kept: Option<PathBuf>,
}

impl fmt::Display for Report {
    /// Writes the last line of the output.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rounds, kills, operations, restores, recoveries, acknowledged, .. } = self;
        let violations = self.violations.len();
        let mut gaps = self.gaps.clone();
        gaps.sort();
        if let (Some(median), Some(longest)) = (gaps.get(gaps.len() / 2), gaps.last()) {
            return write!(
                f,
                "rounds={rounds} median_gap={median:.1?} longest_gap={longest:.1?} acknowledged={acknowledged} violations={violations}"
            );
        }
        if restores + recoveries > 0 {
            return write!(
                f,
                "rounds={rounds} restores={restores} recoveries={recoveries} acknowledged={acknowledged} violations={violations}"
            );
        }
        write!(
            f,
            "rounds={rounds} kills={kills} operations={operations} acknowledged={acknowledged} violations={violations}"
        )
    }
}
