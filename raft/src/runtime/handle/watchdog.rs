//! What the watchdog of a server needs from a node. None of it waits for the node's loop.

use super::Handle;
use crate::{
    runtime::{driver::call_times::TimedCall, error::StopReason, main_loop::mailbox::Control},
    state_machine::StateMachine,
};

impl<S: StateMachine> Handle<S> {
    /// Returns what the state machine is doing, and a number that grows whenever it makes progress.
    pub(crate) fn current_call(&self) -> Option<(TimedCall, u64)> {
        let (call, number) = self.senders.shared.activity.current()?;
        Some((call, number.wrapping_add(self.reached().0)))
    }

    /// Returns whether the node is quiesced, and has neither failed nor stopped.
    pub(crate) fn is_idle(&self) -> bool {
        self.senders.shared.is_idle()
    }

    /// Stops the node for this reason.
    pub(crate) fn fail(&self, reason: StopReason) {
        self.tell(Control::Failed(reason));
    }
}
