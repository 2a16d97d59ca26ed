//! Sends the commands of a client. Like a server's `call`, it repeats them until there is an answer.

use std::time::Duration;

use bytes::Bytes;
use quorate::{
    runtime::{Consistency, Outcome},
    sessions::{SessionCommand, SessionResponse},
    typed::CallError,
};

use super::Step;
use crate::{Call, Random};

/// The time for which the cluster remembers the keys of commands. It is longer than any simulation.
const KEY_LIFETIME: Duration = Duration::from_secs(86_400);
/// Of a thousand calls, this many are given up after a few attempts. All others are repeated until there is an answer.
const IMPATIENT: u32 = 200;
/// The maximum number of attempts of a call that is given up.
const ATTEMPTS_MAX: u64 = 3;

/// A client, with its current step.
pub(super) struct Caller {
    client: usize,
    /// The number of steps that it has begun.
    begun: u64,
    saying: Option<Saying>,
}

struct Saying {
    step: Step<Bytes>,
    began: Duration,
    /// The number of attempts that are left.
    attempts: u64,
    /// Whether an earlier attempt may have taken effect.
    is_in_doubt: bool,
}

/// A request to a node.
pub(super) enum Sent {
    Command(Bytes),
    Query(Bytes, Consistency),
}

/// A step that has ended, with the encoded command and reply.
pub(crate) struct Ended {
    pub(crate) client: usize,
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    pub(crate) command: Bytes,
    pub(crate) result: Result<Bytes, CallError>,
}

impl Caller {
    pub(super) fn new(client: usize) -> Self {
        Self { client, begun: 0, saying: None }
    }

    /// Returns whether the client can begin another step.
    pub(super) fn is_free(&self) -> bool {
        self.saying.is_none()
    }

    pub(super) fn begin(&mut self, step: Step<Bytes>, now: Duration, random: &mut Random) {
        if step == Step::Pause {
            return;
        }
        self.begun += 1;
        let attempts = if random.per_mille(IMPATIENT) { 1 + random.below(ATTEMPTS_MAX) } else { u64::MAX };
        self.saying = Some(Saying { step, began: now, attempts, is_in_doubt: false });
    }

    /// Returns the request that the client sends now, or `None` during a pause.
    pub(super) fn say(&self) -> Option<Sent> {
        Some(match &self.saying.as_ref()?.step {
            Step::Call(command) => {
                let key = format!("{} of client {}", self.begun, self.client);
                let (key, command) = (key.into(), command.clone());
                Sent::Command(SessionCommand::Once { lifetime: KEY_LIFETIME, key, command }.encode())
            }
            Step::Query(command, consistency) => Sent::Query(command.clone(), *consistency),
            Step::Pause => return None,
        })
    }

    /// Processes the end of an attempt to apply a command. Returns the result of the step, if it is known now.
    pub(super) fn hear(&mut self, call: Call<SessionResponse<Bytes>>) -> Option<Ended> {
        let outcome = match call.outcome {
            Outcome::Applied(SessionResponse::Applied(reply)) => Outcome::Applied(Some(reply)),
            // The session layer has refused the command.
            Outcome::Applied(_) => Outcome::Applied(None),
            Outcome::NotAccepted(refusal) => Outcome::NotAccepted(refusal),
            Outcome::Unknown(reason) => Outcome::Unknown(reason),
        };
        self.end(outcome, call.ended)
    }

    /// Processes the end of an attempt to read the state.
    pub(super) fn hear_answer(&mut self, call: Call<Option<Bytes>>) -> Option<Ended> {
        assert!(
            !matches!(call.outcome, Outcome::Applied(None)),
            "a command was looked up that `Replicated::query` does not answer"
        );
        self.end(call.outcome, call.ended)
    }

    fn end(&mut self, outcome: Outcome<Option<Bytes>>, now: Duration) -> Option<Ended> {
        let mut saying = self.saying.take()?;
        saying.attempts -= 1;
        let (Step::Call(command) | Step::Query(command, _)) = &saying.step else { return None };
        let (client, command) = (self.client, command.clone());
        let result = match outcome {
            Outcome::Applied(reply) => Ok(reply?),
            Outcome::NotAccepted(refusal) if !saying.is_in_doubt => Err(CallError::NotAccepted(refusal)),
            Outcome::NotAccepted(_) | Outcome::Unknown(_) => Err(CallError::TimedOut),
        };
        if saying.attempts > 0 && result.is_err() {
            saying.is_in_doubt |= result == Err(CallError::TimedOut);
            self.saying = Some(saying);
            return None;
        }
        Some(Ended { client, began: saying.began, ended: now, command, result })
    }
}
