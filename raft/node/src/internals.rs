//! What the other Quorate crates need from a node. Not part of the public API, and may change in any release.
//!
//! A `Server` and `Typed` build on a node from the outside wherever they can. These parts cannot move out of this crate:
//!
//! | part | why it must live in the loop |
//! |---|---|
//! | The methods of [`Extension`](crate::Extension), [`LogClock`] and [`Checks`] | A leader stamps and checks each command as it enters the log, also when a follower has forwarded it. Only the loop sees that moment |
//! | [`Failure`](crate::Failure) | A replica whose state machine has halted keeps voting and replicating, so the applier must skip entries for it |
//! | [`HostExt`] and the server heartbeats | A quiesced node gets no ticks, and only its loop can tell whether it has work left |
//! | [`HandleExt`] | Pauses, urgent queries and stops must be ordered with the node's other requests. The rest reads what the loop and the applier publish |
//! | [`Overrides`] | They are limits of the loop itself, or turn off the checks that a `Server` makes in its own way |
//! | [`checkpoint_index`] | The applier writes the marker that stands for an on-disk state machine's snapshot, and recovery must read it |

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
