//! The state machine that the simulated servers replicate: a list of applied commands.
//!
//! Each reply contains the number of applied commands and their digest. This reveals the order of all
//! requests, so the [history](super::history) can check each reply immediately, without searching for a
//! linearization.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate::{GroupId, Replicated, state::Digest};
use serde::{Deserialize, Deserializer, Serialize};

use super::{
    clients::watch_loop,
    load::{self, Blob, DatabaseLock},
    operators::failures,
    scenarios::divergence,
    workload::{self, UserState, comparison::Cause, on_disk::UserView, programs},
};
use crate::{os, plan::Bug, typed::Release};

/// The state machine version of the latest release. The previous release supports only version 1.
pub(super) const LATEST: u32 = 3;

/// The in-memory state machine of an application that supports versions up to `VERSION`. The
/// [database](super::database) keeps the same contents on disk.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Ledger<const VERSION: u32> {
    contents: Contents,
}

/// The replicated part of a ledger.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Contents {
    pub(super) view: View,
    /// Identifies the group's initial state. It is mixed into the digest of every reply.
    #[serde(default)]
    pub(super) seed: u64,
    /// The position of each applied command, keyed by command number.
    pub(super) positions: BTreeMap<u64, u64>,
    /// Whether a [nondeterministic](divergence) command made this replica diverge. Replies do not reveal
    /// this.
    pub(super) is_marked: bool,
    /// The IDs of the applied [`Command::Poison`] commands, excluding those that trigger a timer bug. Replies
    /// do not include this set.
    pub(super) poisons: BTreeSet<u64>,
    /// The ID of the [`Command::Poison`] that makes `advance_time` fail.
    broken_timer: Option<u64>,
    /// The state of the user's workload, if there is one.
    pub(super) user: Option<UserState>,
    /// Replaces `user` in a view of a user's on-disk state machine.
    #[serde(skip)]
    pub(super) user_view: Option<Arc<UserView>>,
    pub(super) blob: Blob,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "decode_slowly")]
    values: BTreeMap<u64, Blob>,
    /// The current epoch. Only in-memory state machines store it.
    pub(super) epoch: u64,
    pub(super) clock: Duration,
    lease_end: Duration,
    #[serde(skip)]
    pub(super) lock: DatabaseLock,
}

fn decode_slowly<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<u64, Blob>, D::Error> {
    workload::delay_restore();
    BTreeMap::deserialize(input)
}

/// The reply to every command: a summary of the state after it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct View {
    /// The ID of the first applied command. It distinguishes a group from an earlier one with the same name.
    pub(super) origin: Option<u64>,
    /// How many commands were applied.
    pub(super) position: u64,
    /// A digest of the commands, and of the version and the time at which each was applied.
    pub(super) digest: u64,
    /// The log time at which the last command was applied.
    pub(super) time: Duration,
    /// The number of version upgrades. The active version is `upgrades + 1`.
    pub(super) upgrades: u32,
    pub(super) has_lease: bool,
    /// Whether this is the state of another cluster.
    pub(super) is_foreign: bool,
    /// If the initial state was an [`Argument::Later`], the ID of the group that was required to ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ignored_by: Option<GroupId>,
    /// Describes how the library violated the state machine contract, if it did.
    pub(super) broken_rule: Option<String>,
    /// The reply from the user's state machine.
    pub(super) user_reply: Option<Bytes>,
}

impl View {
    /// Counts the command `number`, applied at log time `clock` in a ledger with this `seed`.
    pub(super) fn append(&mut self, number: u64, seed: u64, clock: Duration) {
        self.position += 1;
        self.time = clock;
        for word in [seed, number, self.upgrades.into(), clock.subsec_millis().into()] {
            self.digest = (self.digest ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        }
    }
}

/// The initial state that an application passes to `start`.
#[derive(Clone, Copy)]
pub(super) enum Argument {
    /// The initial state that all servers agree on.
    Original,
    /// A different initial state, passed when the group with this ID already exists. That group must ignore
    /// it. If the group is removed before `start` takes effect, a new group with the same name may start from
    /// this state.
    Later(GroupId),
}

/// A ledger command. Each command that changes the state carries a unique command number as its ID.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Command {
    Append(u64),
    /// Like `Append`, but requires version 2.
    AppendV2(u64),
    /// Like `Append`, and starts a lease of the given duration.
    Lease(u64, Duration),
    /// Like `Append`, and replaces the blob in the state.
    Store(u64, Blob),
    /// Like `Append`, and stores the blob under the key in the second field.
    Put(u64, u64, Blob),
    /// Like `Append`, but padded to enlarge its log entry.
    Padded(u64, Blob),
    /// Like `Append`, and adds this many bytes to the reply.
    Fetch(u64, usize),
    /// Like `Append`, and applies a command to the user's state. The second field is the version it requires.
    User(u64, u32, Bytes),
    /// Changes nothing.
    Nop,
    /// Changes nothing, but pads the reply with the given number of bytes and sleeps for the given duration.
    Costly(usize, Duration),
    /// Triggers the given bug. Not counted as a command.
    Poison(u64, Bug),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Query {
    /// Returns the summary of the state.
    Get,
    /// Like `Get`, but [blocks](load::block_query) the state machine first. In an on-disk state machine, the
    /// query holds a lock that blocks commits.
    SlowGet,
    /// Like `Get`, but runs as a background read that blocks before answering. Only its own thread is
    /// blocked.
    BackgroundGet,
    /// Like `Get`, and queries the user's state. The first field is the version that the query requires.
    GetUser(u32, Bytes),
    /// Like `GetUser`, but returns an empty view while the user's answer equals `seen`, as compared by a
    /// client of the given `group` and `release`. Otherwise every command would wake the watch.
    WatchUser { version: u32, query: Bytes, seen: Bytes, group: usize, release: Release },
    /// Like `Get`, but pads the reply with the given number of bytes and sleeps for the given duration.
    Costly(usize, Duration),
    /// Always returns an empty view. The number identifies a watch of the [`watch_loop`].
    Constant(u64),
}

impl Query {
    /// Returns the encoded query for the user's state, if there is one.
    pub(super) const fn user_query(&self) -> Option<&Bytes> {
        match self {
            Self::GetUser(_, query) | Self::WatchUser { query, .. } => Some(query),
            _ => None,
        }
    }

    /// Combines the ledger's view with the answer from the user's state machine.
    pub(super) fn wrap_answer(&self, view: &View, answer: Bytes) -> View {
        match self {
            Self::WatchUser { seen, group, release, .. }
                if programs::is_same_answer(*group, *release, seen, &answer) =>
            {
                View::default()
            }
            _ => View { user_reply: Some(answer), ..view.clone() },
        }
    }
}

impl Command {
    /// Returns the command's unique ID, or `None` if the ledger does not count the command.
    pub(super) const fn number(&self) -> Option<u64> {
        match self {
            Self::Append(number)
            | Self::AppendV2(number)
            | Self::Lease(number, _)
            | Self::Store(number, _)
            | Self::Put(number, ..)
            | Self::Padded(number, _)
            | Self::Fetch(number, _)
            | Self::User(number, ..) => Some(*number),
            Self::Nop | Self::Costly(..) | Self::Poison(..) => None,
        }
    }
}

/// A command that an application supporting versions up to `VERSION` can decode.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Command", into = "Command")]
pub(super) struct Known<const VERSION: u32>(pub(super) Command);

impl<const VERSION: u32> TryFrom<Command> for Known<VERSION> {
    type Error = &'static str;

    fn try_from(command: Command) -> Result<Self, &'static str> {
        if introduced_in(&command) <= VERSION { Ok(Self(command)) } else { Err("unknown command") }
    }
}

impl<const VERSION: u32> From<Known<VERSION>> for Command {
    fn from(known: Known<VERSION>) -> Self {
        known.0
    }
}

/// A query that an application supporting versions up to `VERSION` can decode.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "Query", into = "Query")]
pub(super) struct KnownQuery<const VERSION: u32>(pub(super) Query);

impl<const VERSION: u32> TryFrom<Query> for KnownQuery<VERSION> {
    type Error = &'static str;

    fn try_from(query: Query) -> Result<Self, &'static str> {
        match query {
            Query::GetUser(version, _) | Query::WatchUser { version, .. } if version > VERSION => {
                Err("unknown query")
            }
            _ => Ok(Self(query)),
        }
    }
}

impl<const VERSION: u32> From<KnownQuery<VERSION>> for Query {
    fn from(known: KnownQuery<VERSION>) -> Self {
        known.0
    }
}

impl Contents {
    /// Returns the initial contents of a group, without a user's state.
    pub(super) fn initial(group: usize, argument: Argument) -> Self {
        let mut contents = Self { seed: 1 + group as u64, ..Self::default() };
        if let Argument::Later(id) = argument {
            contents.seed += 1_000;
            contents.view.ignored_by = Some(id);
        }
        contents
    }

    /// Returns contents that are empty except for `view`.
    pub(super) fn of_view(view: View) -> Self {
        Self { view, ..Self::default() }
    }

    pub(super) fn apply(&mut self, command: &Command) -> View {
        match *command {
            Command::Poison(number, Bug::Timer) => self.broken_timer = Some(number),
            Command::Costly(bytes, time) => return self.costly_view(bytes, time),
            Command::Poison(number, bug) => {
                self.poisons.insert(number);
                let before = self.view.broken_rule.replace("a partially updated state was used".to_owned());
                failures::fail_in_apply(number, bug);
                self.view.broken_rule = before;
            }
            _ => {}
        }
        let Some(number) = command.number() else {
            return self.view.clone();
        };
        workload::delay();
        let view = &mut self.view;
        if introduced_in(command) > view.upgrades + 1 {
            view.broken_rule = Some(format!("{command:?} was applied before its version was activated"));
        }
        self.is_marked |= divergence::is_planted(number);
        view.origin.get_or_insert(number);
        view.append(number, self.seed, self.clock);
        if self.positions.insert(number, view.position).is_some() {
            view.broken_rule = Some(format!("{command:?} was applied twice"));
        }
        match command {
            Command::Lease(_, lasts) => {
                view.has_lease = true;
                self.lease_end = self.clock + *lasts;
            }
            Command::Store(_, blob) => self.blob = blob.clone(),
            Command::Put(_, key, value) => {
                self.values.insert(*key, value.clone());
            }
            Command::Fetch(_, bytes) => {
                return View { user_reply: Some(vec![1; *bytes].into()), ..view.clone() };
            }
            _ => {}
        }
        let (Some(user), Command::User(.., command)) = (&mut self.user, command) else { return view.clone() };
        let reply = View { user_reply: Some(user.apply(view, command)), ..view.clone() };
        self.compare_user(Cause::Command(command));
        reply
    }

    fn compare_user(&self, cause: Cause<'_>) {
        if let Some(user) = &self.user {
            user.compare(self, cause);
        }
    }

    pub(super) fn query(&self, query: &Query) -> View {
        match query {
            Query::Get => {}
            Query::SlowGet => self.lock.hold(load::block_query),
            Query::BackgroundGet => load::block_query(),
            Query::Costly(bytes, time) => return self.costly_view(*bytes, *time),
            Query::GetUser(_, user_query) | Query::WatchUser { query: user_query, .. } => {
                // The ledger of a foreign cluster has no user state.
                if let Some(user) = &self.user {
                    return query.wrap_answer(&self.view, user.query(user_query));
                }
            }
            Query::Constant(watch) => {
                watch_loop::record_evaluation(*watch);
                return View::default();
            }
        }
        self.view.clone()
    }

    fn costly_view(&self, bytes: usize, time: Duration) -> View {
        os::sleep(time);
        View { user_reply: Some(vec![0; bytes].into()), ..self.view.clone() }
    }

    fn begin_epoch(&mut self, epoch: u64) {
        if let Some(user) = &mut self.user {
            user.begin_epoch(epoch);
        }
        let previous = std::mem::replace(&mut self.epoch, epoch);
        if epoch <= previous {
            self.view.broken_rule = Some(format!("epoch {epoch} is not greater than the previous epoch"));
        }
    }

    pub(super) fn begin_version(&mut self, version: u32, supported: u32) {
        self.view.upgrades += 1;
        if let Some(user) = &mut self.user {
            user.begin_version(version);
        }
        self.compare_user(Cause::Version);
        if version != self.view.upgrades + 1 || version > supported {
            self.view.broken_rule = Some(format!(
                "version {version} follows version {} in an application that supports up to {supported}",
                self.view.upgrades
            ));
        }
    }

    pub(super) fn advance_time(&mut self, passed: Duration) {
        self.clock += passed;
        if let Some(number) = self.broken_timer {
            failures::fail_in_timer(number);
        }
        if let Some(user) = &mut self.user {
            user.advance_time(&self.view, self.clock, passed);
        }
        self.compare_user(Cause::Time);
        self.view.has_lease &= self.clock < self.lease_end;
    }

    pub(super) fn time_until_deadline(&self) -> Option<Duration> {
        let lease = if self.view.has_lease { Some(self.lease_end.saturating_sub(self.clock)) } else { None };
        let user = self.user.as_ref().and_then(UserState::time_until_deadline);
        lease.into_iter().chain(user).min()
    }
}

pub(super) const fn introduced_in(command: &Command) -> u32 {
    match command {
        Command::AppendV2(_) => 2,
        Command::User(_, version, _) => *version,
        _ => 1,
    }
}

impl<const VERSION: u32> Ledger<VERSION> {
    /// Returns the initial state of a group.
    pub(super) fn new(group: usize, argument: Argument) -> Self {
        Self { contents: Contents { user: UserState::new(group), ..Contents::initial(group, argument) } }
    }

    /// Returns the initial state of another cluster.
    pub(super) fn foreign() -> Self {
        let mut ledger = Self::default();
        ledger.contents.view.is_foreign = true;
        ledger
    }
}

impl AsRef<Self> for Contents {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl<const VERSION: u32> AsRef<Contents> for Ledger<VERSION> {
    fn as_ref(&self) -> &Contents {
        &self.contents
    }
}

impl<const VERSION: u32> Replicated for Ledger<VERSION> {
    type Command = Known<VERSION>;
    type Reply = View;
    type Query = KnownQuery<VERSION>;
    type Answer = View;

    const VERSION: u32 = VERSION;

    fn apply(&mut self, Known(command): Known<VERSION>) -> View {
        self.contents.apply(&command)
    }

    fn query(&self, KnownQuery(query): KnownQuery<VERSION>) -> View {
        self.contents.query(&query)
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.contents.begin_epoch(epoch);
    }

    fn begin_version(&mut self, version: u32) {
        self.contents.begin_version(version, VERSION);
    }

    fn introduced_in(Known(command): &Known<VERSION>) -> u32 {
        introduced_in(command)
    }

    fn advance_time(&mut self, passed: Duration) {
        self.contents.advance_time(passed);
    }

    fn time_until_deadline(&self) -> Option<Duration> {
        self.contents.time_until_deadline()
    }

    fn digest(&self) -> Option<Digest> {
        // The user's state has its own digest, because its encoding depends on the order of its hash maps.
        let Contents { view, seed, positions, is_marked, user, blob, epoch, clock, lease_end, .. } =
            &self.contents;
        let mut digest =
            Digest::of(&(view, seed, positions, is_marked, blob, epoch, clock, lease_end)).ok()?;
        let user_digest = match user {
            Some(user) if programs::is_comparable(view) => user.digest(),
            _ => None,
        };
        digest += user_digest.unwrap_or_default();
        Some(digest)
    }
}
