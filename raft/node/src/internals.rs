//! What the other Quorate crates need from a node. Not part of the public API, and may change in any release.
//!
//! `Server` and `Typed` are built on a node's public API wherever possible. The following parts exist for them, but
//! must be implemented in this crate:
//!
//! | part | why it must be in this crate |
//! |---|---|
//! | The methods of [`Extension`](crate::Extension), [`LogClock`] and [`Checks`] | A leader timestamps and validates each command as it enters the log, including those that a follower has forwarded. Only the loop sees that moment |
//! | [`Failure`](crate::Failure) | A replica whose state machine has halted keeps voting and replicating, so the applier must skip entries for it |
//! | [`HostExt`] and the server heartbeats | A quiesced node gets no ticks, and only its loop can tell whether it has work left |
//! | [`HandleExt`] | Pauses, urgent queries and stops must be ordered with the node's other requests. Its other methods read what the loop and the applier publish |
//! | [`Overrides`] | These settings either are limits of the loop itself, or turn off checks of the node that a `Server` replaces with its own |
//! | [`checkpoint_index`] | For an on-disk state machine, the applier writes a checkpoint marker instead of a snapshot. A server's recovery must read the index in that marker |

pub use crate::{
    applier::{activity::Call, checkpoint::checkpoint_index},
    handle::ext::HandleExt,
    log_time::{LogClock, Timestamp},
    node::{host::HostExt, stop_without_waiting, validate::check_settings},
    options::Overrides,
    request::{batch::Outcomes, ticket::Completion},
    state_machine::extension::{Checks, EncodingBudget, Report, Setup},
    transport::heartbeat::{HeartbeatInbox, HeartbeatTransport, QuiesceNotice, ServerHeartbeat},
};
