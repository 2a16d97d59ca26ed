//! One client, with its session and its next change.

use std::time::Duration;

use bytes::Bytes;
use quorate::{
    Outcome,
    sessions::{SessionCommand, SessionId, SessionOptions, SessionRefusal, SessionResponse},
};
use quorate_simulator::Random;

use super::machine::{Change, Command};

/// One session in this many is so short that it may end while its client is busy.
const SHORT_SESSIONS: u64 = 3;
/// The lifetime of such a session.
const SHORT_LIFE: Duration = Duration::from_secs(4);
/// If a session was used within this time and is not a short one, it must not have ended.
const IN_USE: Duration = Duration::from_secs(60);
/// How many of a thousand turns of a client with a session only keep the session alive, or end it.
const KEEP_ALIVE: u32 = 30;
const CLOSE: u32 = 10;

/// One client.
pub(super) struct Client {
    number: u64,
    /// Whether it uses sessions. Otherwise, its commands are only tried once.
    has_sessions: bool,
    session: Option<SessionId>,
    /// When the session last answered, unless it is a short one.
    heard: Option<Duration>,
    /// Whether a session has ended although it was in use.
    pub(super) has_lost_session: bool,
    /// How many sessions it has had. Each counts as a different author.
    sessions: u64,
    /// The number of the next command in this session.
    next: u64,
    saying: Option<Saying>,
}

/// A request that the client repeats until it is answered.
struct Saying {
    bytes: Bytes,
    change: Option<Change>,
    began: Duration,
    /// Whether it can be repeated without any effect being doubled.
    is_repeatable: bool,
    /// Whether an earlier attempt may have taken effect.
    is_in_doubt: bool,
}

/// The result of a change.
pub(super) struct Ended {
    pub(super) change: Change,
    pub(super) began: Duration,
    /// Whether it was made, or `None` if that is unknown.
    pub(super) made: Option<bool>,
}

impl Client {
    pub(super) fn new(number: usize) -> Self {
        let number = number as u64;
        Self {
            number,
            has_sessions: number % 3 != 2,
            session: None,
            heard: None,
            has_lost_session: false,
            sessions: 0,
            next: 1,
            saying: None,
        }
    }

    /// Returns a request that must be repeated, or that must come before a new change.
    pub(super) fn go_on(&mut self, now: Duration, random: &mut Random) -> Option<Bytes> {
        if let Some(saying) = &self.saying {
            return Some(saying.bytes.clone());
        }
        let Some(session) = self.session else {
            if !self.has_sessions {
                return None;
            }
            let mut options = SessionOptions::default();
            self.heard = Some(now);
            if random.below(SHORT_SESSIONS) == 0 {
                options.timeout = SHORT_LIFE;
                self.heard = None;
            }
            let open = SessionCommand::Open { nonce: random.number(), options };
            return Some(self.say(&open, None, now));
        };
        if random.per_mille(KEEP_ALIVE) {
            return Some(self.say(&SessionCommand::KeepAlive(session), None, now));
        }
        if random.per_mille(CLOSE) {
            return Some(self.say(&SessionCommand::Close(session), None, now));
        }
        None
    }

    /// Makes a change.
    pub(super) fn make(&mut self, change: Change, now: Duration) -> Bytes {
        // Without a session, a command that was given up may take effect after the next one. So each command has a
        // different author.
        let life = if self.has_sessions { self.sessions } else { self.next };
        let author = (self.number + 1) << 32 | life;
        let command = Command { author, number: self.next, change }.encode();
        let sequence = self.next;
        self.next += 1;
        let command = match self.session {
            Some(session) => {
                SessionCommand::Apply { session, sequence, first_outstanding: sequence, command }
            }
            None => SessionCommand::Plain(command),
        };
        self.say(&command, Some(change), now)
    }

    fn say(&mut self, command: &SessionCommand, change: Option<Change>, now: Duration) -> Bytes {
        let bytes = command.encode();
        let is_repeatable = !matches!(command, SessionCommand::Plain(_));
        let saying = Saying { bytes: bytes.clone(), change, began: now, is_repeatable, is_in_doubt: false };
        self.saying = Some(saying);
        bytes
    }

    /// Returns the change whose result is still unknown at the end of the simulation.
    pub(super) fn give_up(&mut self) -> Option<Ended> {
        let saying = self.saying.take()?;
        saying.change.map(|change| Ended { change, began: saying.began, made: None })
    }

    /// Handles the outcome of a request at `now`. Returns the result of the change, if it has one.
    pub(super) fn hear(&mut self, outcome: &Outcome<SessionResponse<bool>>, now: Duration) -> Option<Ended> {
        if let (Outcome::Applied(response), Some(heard)) = (outcome, &mut self.heard) {
            let has_ended = matches!(response, SessionResponse::Refused(SessionRefusal::Expired));
            self.has_lost_session |= has_ended && now.saturating_sub(*heard) < IN_USE;
            *heard = now;
        }
        let saying = self.saying.as_mut()?;
        let (change, began) = (saying.change, saying.began);
        let is_in_doubt = saying.is_in_doubt;
        let end = |made| change.map(|change| Ended { change, began, made });
        match outcome {
            Outcome::Applied(SessionResponse::Applied(made)) => {
                self.saying = None;
                end(Some(*made))
            }
            Outcome::Applied(SessionResponse::Opened(session)) => {
                self.saying = None;
                (self.session, self.next) = (Some(*session), 1);
                self.sessions += 1;
                None
            }
            Outcome::Applied(SessionResponse::Refused(SessionRefusal::WindowFull)) => None,
            Outcome::Applied(SessionResponse::Closed | SessionResponse::Refused(_)) => {
                self.saying = None;
                self.session = None;
                // This attempt was refused, but an earlier one may have taken effect.
                if is_in_doubt { end(None) } else { None }
            }
            Outcome::Applied(_) => {
                self.saying = None;
                None
            }
            Outcome::Unknown(_) if saying.is_repeatable => {
                saying.is_in_doubt = true;
                None
            }
            Outcome::Unknown(_) => {
                self.saying = None;
                end(None)
            }
            Outcome::NotAccepted(_) if saying.is_repeatable => None,
            Outcome::NotAccepted(_) => {
                self.saying = None;
                None
            }
        }
    }
}
