//! Reports from a node's other threads to its main loop.

use crate::{
    env::thread,
    runtime::{
        error::{Part, StopReason},
        main_loop::mailbox::{Control, LoopSender},
    },
};

/// Sends reports to the loop. If its thread dies of a panic, it reports that too.
pub(crate) struct Reporter(LoopSender<Control>);

impl Reporter {
    pub(crate) fn new(to_loop: LoopSender<Control>) -> Self {
        Self(to_loop)
    }

    /// Sends a report. Returns `false` if the loop has ended, so that the thread can end too.
    pub(crate) fn tell(&self, control: Control) -> bool {
        self.0.send(control).is_ok()
    }

    pub(crate) fn fail(&self, reason: StopReason) -> bool {
        self.tell(Control::Failed(reason));
        false
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        if thread::panicking() {
            self.fail(StopReason::panicked(Part::Core, &"a thread beside the loop has died"));
        }
    }
}
