//! Limits how often each thing may happen.

use std::fmt;

/// How often each thing may still happen. Deliveries and completed writes have no limit of their own, because each
/// needs a message or a write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, clap::Args)]
pub(crate) struct Bounds {
    /// How many election timeouts there are on all nodes. Each begins a term.
    #[arg(long, default_value_t = 2)]
    pub(crate) timeouts: u8,
    /// How many commands leaders accept.
    #[arg(long, default_value_t = 2)]
    pub(crate) proposals: u8,
    /// How many processes crash and start again.
    #[arg(long, default_value_t = 1)]
    pub(crate) crashes: u8,
    /// How many processes crash while their newest term is not on their disk, so that they forget it. `crashes`
    /// includes these, but together with so many others that the exploration does not get as far.
    #[arg(long, default_value_t = 0)]
    pub(crate) forgotten_terms: u8,
    /// How many messages are lost with a report to their sender. Losses without a report need no limit: they are the
    /// same as messages that never arrive, and for every schedule the exploration also tries the one without each of
    /// its deliveries.
    #[arg(long, default_value_t = 1)]
    pub(crate) losses: u8,
    /// How many messages arrive twice.
    #[arg(long, default_value_t = 1)]
    pub(crate) duplicates: u8,
    /// How often a leader's clock causes heartbeats.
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
