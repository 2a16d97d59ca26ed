//! The state machine that the simulated servers replicate: a list of applied commands.
//!
//! Each reply contains the number of applied commands and their digest. This reveals the order of all
//! requests, so the [history](crate::history) can check each reply immediately, without searching for a
//! linearization. The ledger also contains the user's state machine, and passes the user's commands
//! on to it.
//!
//! | file | |
//! |---|---|
//! | `on_disk` | the ledger inside a user's database |
//! | `load` | makes the ledger slow |
//! | `bugs` | makes the ledger fail or diverge |

pub mod bugs;
pub mod load;
pub(crate) mod on_disk;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate::{GroupId, Replicated, state::Digest};
use serde::{Deserialize, Deserializer, Serialize};

use self::{load::DatabaseLock, on_disk::UserView};
use crate::{
    commands::{Blob, Command, Known, KnownQuery, Query, View, introduced_in},
    history::Positions,
    os,
    plan::Bug,
    workload::{
        UserState,
        comparison::{Cause, Progress},
        releases,
    },
};

/// The in-memory state machine of an application that supports versions up to `VERSION`. A
/// `UserDatabase` keeps the same contents on disk.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Ledger<const VERSION: u32> {
    contents: Contents,
}

/// The replicated part of a ledger.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Contents {
    pub view: View,
    /// Identifies the group's initial state. It is mixed into the digest of every reply.
    #[serde(default)]
    pub(crate) seed: u64,
    pub positions: Positions,
    /// Whether a [nondeterministic](bugs::Divergence) command made this replica diverge. Replies do not reveal
    /// this.
    pub(crate) is_marked: bool,
    /// The IDs of the applied [`Command::Poison`] commands, excluding those that trigger a timer bug. Replies
    /// do not include this set.
    pub poisons: BTreeSet<u64>,
    /// The ID of the [`Command::Poison`] that makes `advance_time` fail.
    broken_timer: Option<u64>,
    /// The state of the user's workload, if there is one.
    pub(crate) user: Option<UserState>,
    /// Replaces `user` in a view of a user's on-disk state machine.
    #[serde(skip)]
    pub(crate) user_view: Option<Arc<UserView>>,
    pub blob: Blob,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "decode_slowly")]
    values: BTreeMap<u64, Blob>,
    /// The current epoch. Only in-memory state machines store it.
    pub(crate) epoch: u64,
    pub(crate) clock: Duration,
    lease_end: Duration,
    #[serde(skip)]
    pub lock: DatabaseLock,
}

fn decode_slowly<'de, D: Deserializer<'de>>(input: D) -> Result<BTreeMap<u64, Blob>, D::Error> {
    load::delay_restore();
    BTreeMap::deserialize(input)
}

/// The initial state that an application passes to `start`.
#[derive(Clone, Copy)]
pub enum Argument {
    /// The initial state that all servers agree on.
    Original,
    /// A different initial state, passed when the group with this ID already exists. That group must ignore
    /// it. If the group is removed before `start` takes effect, a new group with the same name may start from
    /// this state.
    Later(GroupId),
}

impl Contents {
    /// Returns the initial contents of a group, without a user's state.
    pub fn initial(group: usize, argument: Argument) -> Self {
        let mut contents = Self { seed: 1 + group as u64, ..Self::default() };
        if let Argument::Later(id) = argument {
            contents.seed += 1_000;
            contents.view.ignored_by = Some(id);
        }
        contents
    }

    /// Returns contents that are empty except for `view`.
    pub fn of_view(view: View) -> Self {
        Self { view, ..Self::default() }
    }

    pub fn apply(&mut self, command: &Command) -> View {
        match *command {
            Command::Poison(number, Bug::Timer) => self.broken_timer = Some(number),
            Command::Costly(bytes, time) => return self.costly_view(bytes, time),
            Command::Poison(number, bug) => {
                self.poisons.insert(number);
                let before = self.view.broken_rule.replace("a partially updated state was used".to_owned());
                bugs::fail_in_apply(number, bug);
                self.view.broken_rule = before;
            }
            _ => {}
        }
        let Some(number) = command.number() else {
            return self.view.clone();
        };
        load::delay_apply();
        let view = &mut self.view;
        if introduced_in(command) > view.upgrades + 1 {
            view.broken_rule = Some(format!("{command:?} was applied before its version was activated"));
        }
        self.is_marked |= bugs::diverges(number);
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

    pub(crate) const fn progress(&self) -> Progress<'_> {
        Progress { view: &self.view, clock: self.clock, epoch: self.epoch }
    }

    fn compare_user(&self, cause: Cause<'_>) {
        if let Some(user) = &self.user {
            user.compare(self.progress(), cause);
        }
    }

    pub fn query(&self, query: &Query) -> View {
        match query {
            Query::Get => {}
            Query::SlowGet => self.lock.hold(load::block_query),
            Query::BackgroundGet => load::block_query(),
            Query::Costly(bytes, time) => return self.costly_view(*bytes, *time),
            Query::GetUser(_, user_query) | Query::WatchUser { query: user_query, .. } => {
                // The ledger of a foreign cluster has no user state.
                if let Some(user) = &self.user {
                    return wrap_answer(query, &self.view, user.query(user_query));
                }
            }
            Query::Constant(watch) => {
                load::count_evaluation(*watch);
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

    pub fn begin_version(&mut self, version: u32, supported: u32) {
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

    pub fn advance_time(&mut self, passed: Duration) {
        self.clock += passed;
        if let Some(number) = self.broken_timer {
            bugs::fail_in_timer(number);
        }
        if let Some(user) = &mut self.user {
            user.advance_time(&self.view, self.clock, passed);
        }
        self.compare_user(Cause::Time);
        self.view.has_lease &= self.clock < self.lease_end;
    }

    pub fn time_until_deadline(&self) -> Option<Duration> {
        let lease = if self.view.has_lease { Some(self.lease_end.saturating_sub(self.clock)) } else { None };
        let user = self.user.as_ref().and_then(UserState::time_until_deadline);
        lease.into_iter().chain(user).min()
    }
}

/// Combines the ledger's view with the answer from the user's state machine.
fn wrap_answer(query: &Query, view: &View, answer: Bytes) -> View {
    match query {
        Query::WatchUser { seen, group, release, .. }
            if releases::is_same_answer(*group, *release, seen, &answer) =>
        {
            View::default()
        }
        _ => View { user_reply: Some(answer), ..view.clone() },
    }
}

impl<const VERSION: u32> Ledger<VERSION> {
    /// Returns the initial state of a group.
    pub(crate) fn new(group: usize, argument: Argument) -> Self {
        Self { contents: Contents { user: UserState::new(group), ..Contents::initial(group, argument) } }
    }

    /// Returns the initial state of another cluster.
    pub(crate) fn foreign() -> Self {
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
            Some(user) if releases::is_comparable(view) => user.digest(),
            _ => None,
        };
        digest += user_digest.unwrap_or_default();
        Some(digest)
    }
}
