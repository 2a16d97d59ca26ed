//! Bounds on the number of events of each kind in a schedule.

use std::fmt;

/// The remaining budget for each kind of event. Deliveries and write completions need no bound, because each
/// consumes a message or a write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, clap::Args)]
pub(crate) struct Bounds {
    /// Maximum number of election timeouts across all nodes. Each starts a new term.
    #[arg(long, default_value_t = 2)]
    pub(crate) timeouts: u8,
    /// Maximum number of commands proposed to leaders.
    #[arg(long, default_value_t = 2)]
    pub(crate) proposals: u8,
    /// Maximum number of crashes, each followed by a restart.
    #[arg(long, default_value_t = 1)]
    pub(crate) crashes: u8,
    /// Maximum number of crashes that lose an unpersisted term. `crashes` covers these too, but adds so many
    /// other schedules that the search cannot go as deep.
    #[arg(long, default_value_t = 0)]
    pub(crate) forgotten_terms: u8,
    /// Maximum number of message losses that are reported to the sender. Silent losses need no bound: they
    /// are equivalent to undelivered messages, which the search always covers.
    #[arg(long, default_value_t = 1)]
    pub(crate) losses: u8,
    /// Maximum number of duplicated messages.
    #[arg(long, default_value_t = 1)]
    pub(crate) duplicates: u8,
    /// Maximum number of heartbeat rounds.
    #[arg(long, default_value_t = 1)]
    pub(crate) heartbeats: u8,
}

impl fmt::Display for Bounds {
    /// Writes the options for `cargo explore`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { timeouts, proposals, crashes, forgotten_terms, losses, duplicates, heartbeats } = self;
        write!(f, "--timeouts {timeouts} --proposals {proposals} --crashes {crashes} ")?;
        write!(f, "--forgotten-terms {forgotten_terms} --losses {losses} --duplicates {duplicates} ")?;
        write!(f, "--heartbeats {heartbeats}")
    }
}
