//! Background work that runs on one server at a time. When that server fails, another one starts the workers,
//! and they continue where they stopped.
//!
//! The difficult part: a server does not notice at once that it was replaced, and a worker can be suspended
//! in the middle of a step. When it continues, another worker may have taken over. A check before the step
//! cannot prevent that. So each worker gets a greater number from the cluster when it starts, and writes with
//! an earlier number are refused.

use std::collections::BTreeMap;

use quorate::{FencingToken, Replicated};
use serde::{Deserialize, Serialize};

/// The progress of each task.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tasks {
    /// The latest leader that has started a worker.
    leader: Option<FencingToken>,
    turns: BTreeMap<String, Turn>,
}

/// The number of a worker. It is the epoch and a counter, because the counter alone goes back when a backup
/// is restored.
pub(crate) type Number = (u64, u64);

/// The number of a task's latest worker, and the progress of the task.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Turn {
    /// This number grows with each worker. Send it with every write to another resource, and let that
    /// resource refuse smaller numbers than it has seen.
    pub(crate) number: Number,
    /// The number of completed steps.
    pub(crate) done: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// A worker starts on the leader with this token.
    Start { task: String, token: FencingToken },
    /// The worker with this number has completed a step.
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
