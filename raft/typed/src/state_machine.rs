//! Adapts a `Replicated` type to the `StateMachine` trait.

use std::{io::Read, time::Duration};

use bytes::{Buf as _, BufMut as _, Bytes};
use quorate_consensus::{Entry, EntryId, EntryKind, Term, WriteSnapshotFn};
use quorate_env::{logging::Logger, util::panics::call};
use quorate_node::{
    BoxError, Extension, Options, StartError, StateMachine, UnknownCommand,
    internals::{LogClock, Report, Setup, Timestamp},
};

use crate::{
    Replicated,
    clone_check::CloneCheck,
    encoding::{decode_command, decode_forwarded_command, decode_new_command, sample},
    verify::SharedVerifier,
};

const NO_LOG_TIME: &str = "the state uses log time, which does not advance because the state machine that wraps `Typed` \
                           does not forward `StateMachine::extension`; forward that method and restart";

/// A [`StateMachine`] that wraps a [`Replicated`] type. See the [crate documentation](super).
///
/// A query is a closure that reads the state on the state machine's thread and delivers its own result. If it
/// panics, the state machine keeps running. Use [`QueryTyped`](crate::QueryTyped) to call
/// [`Replicated::query`] instead.
///
/// ```
/// # use quorate_node::Handle;
/// # use quorate_typed::{Replicated, Typed};
/// # fn example<R: Replicated>(handle: &Handle<Typed<R>>, count: impl Fn(&R) -> usize + Send + 'static) {
/// let (sender, receiver) = std::sync::mpsc::channel();
/// let ticket = handle.query(Box::new(move |state| drop(sender.send(count(state)))));
/// # drop((ticket, receiver));
/// # }
/// ```
///
/// The leader adds its time and [epoch](Options::epoch) to each command, for
/// [`advance_time`](Replicated::advance_time) and [`begin_epoch`](Replicated::begin_epoch). Snapshots and
/// exports start with the same header, so read an export with [`restore`](StateMachine::restore) instead of
/// decoding it directly. A node does not start unless [`VERSION`](Replicated::VERSION) is 1. To compare
/// nodes, call [`digest`](Replicated::digest) in a query.
#[derive(Clone, Default, Debug)]
pub struct Typed<R> {
    state: R,
    /// Header of the last applied command. Its epoch never decreases.
    header: Option<Header>,
    /// Whether a node has set up the [`Extension`], without which no command has a timestamp.
    has_clock: bool,
    /// Whether the state, which gets no time, was found not to keep a clock.
    ignores_time: bool,
    clone_check: CloneCheck,
    _verifier: SharedVerifier,
}

/// The prefix of an encoded command or state.
#[derive(Clone, Copy, Default, Debug)]
struct Header {
    time: Timestamp,
    epoch: u64,
}

impl Header {
    /// No encoded value starts with this byte.
    const TAG: u8 = b'T';
    const BYTES: usize = 25;

    fn before(self, value: &[u8]) -> Bytes {
        let mut bytes = Vec::with_capacity(Self::BYTES + value.len());
        bytes.put_u8(Self::TAG);
        bytes.put_u64(self.time.term.0);
        bytes.put_u64(self.time.elapsed_ms);
        bytes.put_u64(self.epoch);
        bytes.put_slice(value);
        bytes.into()
    }

    /// Strips the header from the start of `bytes`, if present.
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        if bytes.len() < Self::BYTES {
            return None;
        }
        *bytes = bytes.strip_prefix(&[Self::TAG])?;
        let time = Timestamp { term: Term(bytes.get_u64()), elapsed_ms: bytes.get_u64() };
        Some(Self { time, epoch: bytes.get_u64() })
    }
}

impl<R: Replicated> Typed<R> {
    /// Creates a state machine with the initial `state` of a new cluster. A node ignores it once it has a snapshot:
    /// see [`Node::start`](quorate_node::Node::start). A new node that snapshots the state also restores it at once, so a
    /// `#[serde(skip)]` field has its default value from the first run on.
    #[must_use]
    pub fn new(state: R) -> Self {
        Self {
            state,
            header: None,
            has_clock: false,
            ignores_time: false,
            clone_check: CloneCheck::default(),
            _verifier: SharedVerifier::default(),
        }
    }

    /// Returns the state as of this node's last applied entry.
    #[must_use]
    pub fn state(&self) -> &R {
        &self.state
    }

    /// Returns whether the state has a deadline, or keeps a clock. The latter is tested once, on a clone.
    fn uses_time(&mut self) -> bool {
        if !self.ignores_time {
            let mut clone = self.state.clone();
            let before = sample(&clone).ok();
            let is_stable = sample(&clone).ok() == before;
            clone.advance_time(Duration::from_secs(1));
            self.ignores_time = !is_stable || sample(&clone).ok() == before;
        }
        !self.ignores_time || self.state.time_until_deadline().is_some()
    }

    /// Passes a command's epoch and time to the state machine. Returns the command without its header.
    fn advance<'a>(&mut self, mut command: &'a [u8]) -> &'a [u8] {
        let Some(Header { time, epoch }) = Header::take(&mut command) else { return command };
        if self.header.is_none_or(|last| epoch > last.epoch) {
            self.state.begin_epoch(epoch);
        }
        let last = self.header.unwrap_or_default();
        let passed = Duration::from_millis(time.ms_since(last.time));
        if !passed.is_zero() {
            self.state.advance_time(passed);
        }
        // Keep the greater timestamp, so that no time is counted twice. Forwarded commands are stamped on
        // arrival, so their timestamps can decrease along the log if they arrived out of order.
        let time = if time.term == last.time.term && passed.is_zero() { last.time } else { time };
        self.header = Some(Header { time, epoch: epoch.max(last.epoch) });
        command
    }
}

impl<R: Replicated> StateMachine for Typed<R> {
    type Reply = R::Reply;
    type Query = Box<dyn FnOnce(&R) + Send>;
    type Answer = ();

    fn apply(&mut self, _id: EntryId, command: &Bytes) -> Result<R::Reply, BoxError> {
        let command = decode_command(self.advance(command)).map_err(UnknownCommand::new)?;
        let reply = self.clone_check.run(&mut self.state, |state| state.apply(command));
        if !self.has_clock && self.uses_time() {
            return Err(NO_LOG_TIME.into());
        }
        Ok(reply)
    }

    fn query(&self, query: Self::Query) {
        call(query, &self.state);
    }

    fn snapshot(&self) -> WriteSnapshotFn {
        let header = self.header.map(|header| header.before(&[])).unwrap_or_default();
        let write = self.clone_check.snapshot(&self.state);
        Box::new(move |output| {
            output.write_all(&header)?;
            write(output)
        })
    }

    fn restore(&mut self, _last: EntryId, snapshot: &mut dyn Read) -> Result<(), BoxError> {
        let mut beginning = Vec::new();
        snapshot.take(Header::BYTES as u64).read_to_end(&mut beginning)?;
        let mut rest = &beginning[..];
        self.header = Header::take(&mut rest);
        self.state = self.clone_check.restore(&mut Read::chain(rest, snapshot))?;
        Ok(())
    }

    fn check(command: &Bytes) -> Result<(), UnknownCommand> {
        require_first_version::<R>(&decode_new_command(command).map_err(UnknownCommand::new)?)
    }

    fn check_forwarded(command: &Bytes) -> Result<(), UnknownCommand> {
        require_first_version::<R>(&decode_forwarded_command(command).map_err(UnknownCommand::new)?)
    }

    fn may_block(&self) -> bool {
        R::MAY_BLOCK
    }

    fn extension(&mut self) -> Option<&mut dyn Extension> {
        Some(self)
    }
}

impl<R: Replicated> Extension for Typed<R> {
    fn setup(&mut self, _options: &Options, logger: &Logger) -> Result<Setup, StartError> {
        if R::VERSION != 1 {
            return Err(StartError::Versioned(R::VERSION));
        }
        self.has_clock = true;
        self.clone_check = CloneCheck::new(logger);
        let stamp = |command: Bytes, time, epoch| Header { time, epoch }.before(&command);
        let clock = LogClock::new(stamp, Bytes::new, |_| true);
        Ok(Setup { clock: Some(clock), restores_initial_state: true, ..Setup::default() })
    }

    fn intercept(&mut self, entry: &Entry) -> Result<bool, BoxError> {
        let may_be_only_time = entry.kind() == EntryKind::Normal && entry.data().len() == Header::BYTES;
        Ok(may_be_only_time && self.advance(entry.data()).is_empty())
    }

    fn report(&self) -> Report {
        Report {
            epoch: self.header.unwrap_or_default().epoch,
            time_until_deadline: self.state.time_until_deadline(),
        }
    }
}

fn require_first_version<R: Replicated>(command: &R::Command) -> Result<(), UnknownCommand> {
    if R::introduced_in(command) > 1 {
        Err(UnknownCommand::new("it requires a later version"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
    struct Stopwatch(Duration);

    impl Replicated for Stopwatch {
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, (): ()) {}

        fn advance_time(&mut self, passed: Duration) {
            self.0 += passed;
        }

        fn query(&self, (): ()) {}
    }

    #[test]
    fn reordered_timestamps_do_not_count_time_twice() {
        let mut typed = Typed::new(Stopwatch::default());
        for elapsed_ms in [300, 100, 400] {
            let header = Header { time: Timestamp { term: Term(1), elapsed_ms }, epoch: 0 };
            typed.advance(&header.before(&[]));
        }
        assert_eq!(typed.state.0, Duration::from_millis(400));
    }
}
