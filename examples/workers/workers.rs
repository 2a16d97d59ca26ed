//! Background workers that run on one server at a time. If that server fails, another one restarts them, and
//! they resume where they left off.
//!
//! The hard part: a deposed leader does not notice immediately, and a worker can be suspended in the middle
//! of a step. By the time it resumes, another worker may have taken over, and no check before the step can
//! prevent that. The cluster therefore gives each new worker a higher number, which acts as a fencing token:
//! writes with a lower number are rejected.

use std::collections::BTreeMap;

use quorate::{FencingToken, Replicated};
use serde::{Deserialize, Serialize};

/// The progress of each task.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tasks {
    /// Token of the most recent leader that started a worker.
    leader: Option<FencingToken>,
    turns: BTreeMap<String, Turn>,
}

/// A worker's fencing number, `(epoch, counter)`. The epoch is needed because restoring a backup rolls back
/// the counter.
pub(crate) type Number = (u64, u64);

/// A task's current worker and progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Turn {
    /// Increases with each new worker. Send it with every write to an external resource, which must reject
    /// numbers lower than the highest it has seen.
    pub(crate) number: Number,
    /// The number of completed steps.
    pub(crate) done: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Registers a new worker for `task` on the leader that holds `token`.
    Start { task: String, token: FencingToken },
    /// Records that worker `number` completed a step.
    Finish { task: String, number: Number },
}

impl Replicated for Tasks {
    type Command = Command;
    /// `None` if another worker has taken over.
    type Reply = Option<Turn>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> Option<Turn> {
        match command {
            Command::Start { token, .. } if Some(token) < self.leader => None,
            Command::Start { task, token } => {
                self.leader = Some(token);
                let turn = self.turns.entry(task).or_default();
                turn.number = (token.epoch, turn.number.1 + 1);
                Some(*turn)
            }
            Command::Finish { task, number } => {
                let turn = self.turns.get_mut(&task).filter(|turn| turn.number == number)?;
                turn.done += 1;
                Some(*turn)
            }
        }
    }

    fn query(&self, (): ()) {}
}
