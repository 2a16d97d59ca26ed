//! Checks that a user's database keeps the contract of [`OnDiskStateMachine`](quorate::state::OnDiskStateMachine).
//!
//! A random plan rarely crashes a server or takes a snapshot just when that exposes a bug, and the symptom then
//! appears far from its cause. So the simulation's commands are recorded, and afterwards replayed directly on the
//! database: first undisturbed, as the [`Reference`], and then once for each [`Rule`].

mod replay;
pub(crate) mod script;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate::state::Digest;

use self::{
    replay::{Checked, Observation, Replay, Subject, attempt, read_snapshot},
    script::Script,
};
use crate::{
    counts::{Count, Counts},
    typed::{AnyTypedWorkload, AnyView, Initial, Watchdog},
    violation::{BrokenGuarantee, Violation},
};

/// How many calls are disturbed for each rule. Each one copies the whole database.
const PROBES: usize = 24;

/// For how many calls a view is held at most.
const VIEW_CALLS: usize = 64;

/// How many calls share a transaction. A later call can hide a difference in a large batch, and a small batch
/// separates more calls that interact.
const BATCH_SIZES: [usize; 2] = [3, 64];

/// How many replays must agree before a broken rule is believed. A small hash set has few possible orders, so a
/// single replay could match by chance.
const REPETITIONS: usize = 20;

/// When to check the contract. The check takes longer than a short simulation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContractCheck {
    Always,
    /// Only if the simulation has failed, because a broken contract may be the cause.
    OnViolation,
    Never,
}

#[derive(Clone, Copy)]
enum Rule {
    IsolatedViews,
    IsolatedQueries,
    CompleteReopening,
    DurableBackgroundSyncs,
    AtomicCommits,
    CompleteSnapshots,
    StableSnapshots,
    ReleasedLocks,
}

impl Rule {
    /// Each rule is tested with methods that the earlier rules have tested.
    const ALL: [Self; 8] = [
        Self::IsolatedViews,
        Self::IsolatedQueries,
        Self::CompleteReopening,
        Self::DurableBackgroundSyncs,
        Self::AtomicCommits,
        Self::CompleteSnapshots,
        Self::StableSnapshots,
        Self::ReleasedLocks,
    ];

    const fn text(self) -> &'static str {
        match self {
            Self::IsolatedViews => "`view` must return the last commit, isolated from later changes",
            Self::IsolatedQueries => "`query` must read only its `view`",
            Self::CompleteReopening => "`open` must recover the whole state as of the last `sync`",
            Self::DurableBackgroundSyncs => {
                "`begin_sync` and its function must make all commits durable, like `sync`"
            }
            Self::AtomicCommits => {
                "only `commit` may persist the changes of `apply`, atomically with the metadata"
            }
            Self::CompleteSnapshots => "`snapshot` and `restore` must preserve the whole state",
            Self::StableSnapshots => "a `snapshot` must not change while later commands are committed",
            Self::ReleasedLocks => "a view or a snapshot must not hold the engine's lock",
        }
    }
}

const BATCH_RULE: &str = "with `BATCH_COMMITS`, the results of `apply` must not depend on batch boundaries";
const DIGEST_RULE: &str = "`digest` must exclude the library's metadata (the commit record)";
const DETERMINISM_RULE: &str =
    "results must not depend on the order of a `HashMap` or `HashSet`, a clock or random numbers";

/// Checks the database of one group. Does nothing if the workload has none.
pub(crate) fn check(
    workload: &dyn AnyTypedWorkload,
    script: &Script,
    counts: &mut Counts,
) -> Result<(), BrokenGuarantee> {
    let Initial::OnDisk(open) = workload.state() else { return Ok(()) };
    let subject = Subject { workload, open: &open, script };
    let reference = Reference::record(subject, script.calls.len());
    counts.count(if reference.shows_changes() {
        Count::DatabasesChecked
    } else {
        Count::DatabasesNotChecked
    });
    let message = reference.check().err().and_then(|found| reference.explain(found));
    check_blocked_calls()?;
    match message {
        Some(message) => Err(BrokenGuarantee::new(Violation::DATABASE_CONTRACT, message)),
        None => Ok(()),
    }
}

/// Checks that no view or snapshot has blocked a database on this thread since the last check.
pub(crate) fn check_blocked_calls() -> Result<(), BrokenGuarantee> {
    let Some(what) = Watchdog::current().take_report() else { return Ok(()) };
    let message = format!("{}, but {what}", Rule::ReleasedLocks.text());
    Err(BrokenGuarantee::new(Violation::DATABASE_CONTRACT, message))
}

/// The results of a replay in which each call has its own commit, and nothing else happens.
struct Reference<'a> {
    subject: Subject<'a>,
    /// The state before each call, and after the last.
    states: Vec<Observation>,
    /// The reply to each call that is a command.
    replies: Vec<Option<Bytes>>,
    /// Whether each call needs its own commit.
    own_commits: Vec<bool>,
}

/// A broken rule.
struct Finding {
    /// The number of calls after which the database was last seen to be right.
    right_until: usize,
    /// The index of the call at which it was seen to be wrong.
    call: usize,
    what: String,
}

impl<'a> Reference<'a> {
    /// Replays the first `calls` calls, up to one that fails. The simulation itself reports such a call.
    fn record(subject: Subject<'a>, calls: usize) -> Self {
        let mut reference =
            Self { subject, states: Vec::new(), replies: Vec::new(), own_commits: Vec::new() };
        let _ended = Replay::create(subject, None, 0).and_then(|mut replay| {
            reference.states.push(replay.observe()?);
            for _ in 0..calls {
                reference.own_commits.push(replay.needs_own_commit()?);
                let reply = replay.step()?;
                reference.states.push(replay.observe()?);
                reference.replies.push(reply);
            }
            Ok(())
        });
        reference
    }

    fn check(&self) -> Result<(), Finding> {
        self.check_digest()?;
        let changes = self.changes();
        let probes = self.probes(&changes);
        for rule in Rule::ALL {
            self.check_rule(rule, &changes, &probes)?;
        }
        BATCH_SIZES.into_iter().try_for_each(|size| self.check_batches(size))
    }

    /// Returns the message for a finding. A nondeterministic database seems to break any rule, because it differs
    /// from the reference without any disturbance. In that case, the message names the nondeterminism instead.
    fn explain(&self, found: Finding) -> Option<String> {
        let calls = self.replies.len().min(found.call + 1);
        for _ in 0..REPETITIONS {
            let again = Self::record(self.subject, calls);
            if let (Some(first), Some(second)) = (self.states.first(), again.states.first())
                && first.digest != second.digest
            {
                // The servers reject unequal new databases, and know more of the possible causes.
                return None;
            }
            if let Some(difference) = self.first_difference(&again) {
                return Some(format!("{DETERMINISM_RULE}, but in two equal replays, {difference}"));
            }
        }
        Some(found.what)
    }

    fn first_difference(&self, other: &Self) -> Option<String> {
        for (position, (expected, state)) in self.states.iter().zip(&other.states).enumerate() {
            let difference = self.subject.difference(state, expected);
            let Some(call) = position.checked_sub(1) else {
                if difference.is_some() {
                    return difference;
                }
                continue;
            };
            if let Some(what) = self.expect_reply(call, other.replies[call].as_ref()).err().or(difference) {
                return Some(format!("{what}; the call is {}", self.subject.describe(call)));
            }
        }
        None
    }

    /// Returns whether the views show any change. Otherwise, most rules cannot be checked.
    fn shows_changes(&self) -> bool {
        self.states
            .windows(2)
            .any(|pair| pair[0].digest != pair[1].digest || pair[0].answers != pair[1].answers)
    }

    /// Returns the indexes of the calls that visibly change the state.
    fn changes(&self) -> BTreeSet<usize> {
        (0..self.replies.len()).filter(|call| self.states[*call] != self.states[call + 1]).collect()
    }

    /// Selects the calls to disturb: the last call, and some changes of each kind, so that rare commands are covered.
    /// The first word of a command is usually its variant, and the next ones tell SQL statements apart.
    fn probes(&self, changes: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut variants = BTreeMap::<String, BTreeMap<String, Vec<usize>>>::new();
        for call in changes {
            let text = self.subject.describe(*call);
            let mut words = text.trim_start_matches("the command").split(|it: char| !it.is_alphabetic());
            let variant = words.find(|word| !word.is_empty()).unwrap_or_default().to_owned();
            variants
                .entry(variant)
                .or_default()
                .entry(words.flat_map(str::chars).take(32).collect())
                .or_default()
                .push(*call);
        }
        let mut probes = BTreeSet::from_iter(self.replies.len().checked_sub(1));
        let share = PROBES.div_ceil(variants.len().max(1));
        for kinds in spread(variants.values(), PROBES) {
            // A large command may overflow a buffer that hides a bug.
            probes
                .extend(kinds.values().flatten().max_by_key(|call| self.subject.script.calls[**call].size()));
            for calls in spread(kinds.values(), share) {
                probes.extend(spread(calls.iter(), share.div_ceil(kinds.len())));
            }
        }
        probes
    }

    /// Checks that the digest ignores the metadata, which differs between replicas but not between replays.
    fn check_digest(&self) -> Result<(), Finding> {
        let digest_after_commits = || {
            let mut replay = Replay::create(self.subject, None, 0)?;
            for key in 0..2 {
                attempt("commit", || replay.database.commit(key, b"other metadata"))?;
            }
            replay.observe().map(|state| state.digest)
        };
        // The simulation itself reports a method that fails.
        let (Some(new), Ok(digest)) = (self.states.first(), digest_after_commits()) else { return Ok(()) };
        if digest == new.digest {
            return Ok(());
        }
        let what = format!("{DIGEST_RULE}, but it changes after a `commit` that stores nothing else");
        Err(Finding { right_until: 0, call: 0, what })
    }

    /// Checks a rule at the calls in `probes`, and reports the earliest call that breaks it since the previous probe.
    fn check_rule(
        &self,
        rule: Rule,
        changes: &BTreeSet<usize>,
        probes: &BTreeSet<usize>,
    ) -> Result<(), Finding> {
        let mut probes = probes.clone();
        if let Rule::IsolatedViews = rule {
            probes.extend(changes);
        }
        let Err(found) = self.disturb(rule, &probes) else { return Ok(()) };
        probes.extend(changes.range(found.right_until..found.call));
        let found = self.disturb(rule, &probes).err().unwrap_or(found);
        let call = self.subject.describe(found.call);
        Err(Finding { what: format!("{}, but {}; the call is {call}", rule.text(), found.what), ..found })
    }

    fn disturb(&self, rule: Rule, probes: &BTreeSet<usize>) -> Result<(), Finding> {
        let Ok(mut replay) = Replay::create(self.subject, None, 0) else { return Ok(()) };
        let mut right_until = 0;
        for call in 0..self.replies.len() {
            let found = |what| Finding { right_until, call, what };
            if probes.contains(&call) {
                replay = self.probe(rule, replay).map_err(found)?;
                right_until = call + 1;
            } else {
                self.step(&mut replay).map_err(found)?;
            }
        }
        Ok(())
    }

    /// Executes the next call, and tests `rule` around it. Returns the database to continue with. If that is a
    /// reopened or restored one, later calls reveal lost data that no view shows.
    fn probe(&self, rule: Rule, mut replay: Replay<'a>) -> Checked<Replay<'a>> {
        let before = replay.position;
        match rule {
            Rule::IsolatedViews => self.probe_views(&mut replay)?,
            Rule::IsolatedQueries => {
                let view = replay.view()?;
                let answers = self.subject.answers(&*view);
                self.step(&mut replay)?;
                if self.subject.answers(&*view) != answers {
                    return Err("its answer changes when a later call is committed".to_owned());
                }
            }
            Rule::CompleteReopening => {
                self.step(&mut replay)?;
                self.expect_state(&replay, "a call has a different effect after an earlier reopening")?;
                replay.sync()?;
                self.expect_recovery(
                    &replay.crash_image()?,
                    before + 1,
                    "after a call, a `sync` and a crash",
                )?;
                replay = replay.reopen()?;
                self.expect_recovery(&replay, before + 1, "after a call, a `sync` and a clean shutdown")?;
            }
            Rule::DurableBackgroundSyncs => {
                self.step(&mut replay)?;
                if replay.sync_in_two_steps()? {
                    let when = "after a call, a background sync and a crash";
                    self.expect_recovery(&replay.crash_image()?, before + 1, when)?;
                }
            }
            Rule::AtomicCommits => self.probe_commit(&mut replay)?,
            Rule::CompleteSnapshots => {
                self.step(&mut replay)?;
                self.expect_state(&replay, "a call has a different effect after an earlier restore")?;
                let snapshot = read_snapshot(&replay.snapshot()?)?;
                replay = Replay::create(self.subject, Some(&snapshot), before + 1)?;
                self.expect_state(&replay, "the state differs if it is restored after a call")?;
            }
            Rule::StableSnapshots => self.probe_snapshot(&mut replay)?,
            Rule::ReleasedLocks => replay = self.probe_locks(replay)?,
        }
        Ok(replay)
    }

    fn probe_views(&self, replay: &mut Replay<'a>) -> Checked {
        let before = replay.position;
        let expect = |position: usize, view: &dyn AnyView, otherwise: &str| {
            if self.subject.shows(view, &self.states[position])? { Ok(()) } else { Err(otherwise.to_owned()) }
        };
        // A view might begin its transaction only when it is first read, so do not read these beforehand.
        let (first, second) = (replay.view()?, replay.view()?);
        replay.apply()?;
        expect(before, &*first, "an earlier view sees an uncommitted call")?;
        replay.commit()?;
        expect(before, &*second, "an earlier view sees a later commit")?;
        let held = replay.held_view.take().filter(|(position, _)| before - position < VIEW_CALLS);
        let (position, view) = replay.held_view.insert(held.unwrap_or((before, second)));
        expect(*position, &**view, "a view that is held for several commits changes")
    }

    fn probe_commit(&self, replay: &mut Replay<'a>) -> Checked {
        let before = replay.position;
        replay.sync()?;
        replay.apply()?;
        let mut image = replay.crash_image()?;
        self.expect_recovery(&image, before, "after a crash between a call and its `commit`")?;
        // A server drops the database with an open transaction if a later command of the batch fails.
        image.apply()?;
        self.expect_recovery(&image.reopen()?, before, "if it is dropped between a call and its `commit`")?;
        replay.commit()?;
        self.expect_recovery(&replay.crash_image()?, before, "after a crash that follows a call's `commit`")
    }

    fn probe_snapshot(&self, replay: &mut Replay<'a>) -> Checked {
        let before = replay.position;
        let snapshot = replay.snapshot()?;
        self.step(replay)?;
        replay.sync()?;
        let bytes = read_snapshot(&snapshot)?;
        let restored = Replay::create(self.subject, Some(&bytes), before)?;
        self.expect_state(&restored, "one that is taken before a call and read after it has another state")?;
        // A database may reuse the pages of a snapshot only many commits later.
        match replay.held_snapshot.replace((snapshot, bytes)) {
            Some((held, bytes)) if read_snapshot(&held)? != bytes => {
                Err("one yields other bytes after a later call".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Reopens the database while a view is open, and again while a snapshot is, as a server may for a repair.
    fn probe_locks(&self, mut replay: Replay<'a>) -> Checked<Replay<'a>> {
        let view = replay.view()?;
        // A view might take its lock only when it is first read.
        self.subject.shows(&*view, &self.states[replay.position])?;
        self.step(&mut replay)?;
        let reopened = replay.sync().and_then(|()| replay.reopen());
        let mut replay = reopened.map_err(|what| format!("while a view is open, {what}"))?;
        drop(view);
        let _snapshot = replay.snapshot()?;
        replay.reopen().map_err(|what| format!("while a snapshot is open, {what}"))
    }

    /// Replays the script in batches of `size` calls, and reports the first call that makes a difference.
    fn check_batches(&self, size: usize) -> Result<(), Finding> {
        let ends_batch = |call: usize| (call + 1).is_multiple_of(size) || call + 1 == self.replies.len();
        let Err(found) = self.batch(ends_batch, usize::MAX) else { return Ok(()) };
        let mut shorter = found.right_until..found.call;
        let earlier =
            shorter.find_map(|last| self.batch(|call| call == last || ends_batch(call), last).err());
        let found = earlier.unwrap_or(found);
        let call = self.subject.describe(found.call);
        let first = self.subject.describe(found.right_until);
        let what = format!(
            "{BATCH_RULE}, but {}; the call is {call}, and its batch begins with {first}",
            found.what
        );
        Err(Finding { what, ..found })
    }

    /// Replays the script up to the call `last`, and commits only where `ends_batch` or the database demands it.
    fn batch(&self, ends_batch: impl Fn(usize) -> bool, last: usize) -> Result<(), Finding> {
        let replay = Replay::create(self.subject, None, 0).ok();
        let Some(mut replay) = replay.filter(|it| it.database.batches_commits()) else { return Ok(()) };
        let mut committed = 0;
        for call in (0..self.replies.len()).take_while(|call| *call <= last) {
            let right_until = committed;
            let found = |call, what| Finding { right_until, call, what };
            let commit = |replay: &mut Replay<'a>| {
                replay.commit()?;
                self.expect_state(replay, "the state differs if a call shares its transaction")
            };
            let is_alone = replay.needs_own_commit().map_err(|what| found(call, what))?;
            if is_alone && committed < call {
                commit(&mut replay).map_err(|what| found(call - 1, what))?;
            }
            let executed = if is_alone {
                self.step(&mut replay)
            } else {
                let reply = replay.apply().and_then(|reply| self.expect_reply(call, reply.as_ref()));
                reply.and_then(|()| if ends_batch(call) { commit(&mut replay) } else { Ok(()) })
            };
            executed.map_err(|what| found(call, what))?;
            if is_alone || ends_batch(call) {
                committed = call + 1;
            }
        }
        Ok(())
    }

    /// Executes and commits the next call, and checks its reply.
    fn step(&self, replay: &mut Replay<'_>) -> Checked {
        let is_alone = replay.needs_own_commit()?;
        if is_alone != self.own_commits[replay.position] {
            return Err(format!("`needs_own_commit` returns {is_alone} instead of {}", !is_alone));
        }
        let reply = replay.step()?;
        self.expect_reply(replay.position - 1, reply.as_ref())
    }

    fn expect_reply(&self, call: usize, reply: Option<&Bytes>) -> Checked {
        let workload = self.subject.workload;
        let digest = |reply| -> Option<Digest> { workload.reply_digest(reply).ok() };
        match (reply, &self.replies[call]) {
            (Some(reply), Some(expected)) if digest(reply) != digest(expected) => {
                let [reply, expected] = [reply, expected].map(|it| workload.reply_text(it));
                Err(format!("a call replies {reply} instead of {expected}"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a database has recovered to one of its commits, no older than the one after `synced` calls.
    fn expect_recovery(&self, recovered: &Replay<'_>, synced: usize, when: &str) -> Checked {
        if recovered.position < synced {
            return Err(format!("{when}, `metadata` returns an older value"));
        }
        self.expect_state(recovered, &format!("{when}, the state does not match the metadata"))
    }

    fn expect_state(&self, replay: &Replay<'_>, otherwise: &str) -> Checked {
        let Some(expected) = self.states.get(replay.position) else { return Err(otherwise.to_owned()) };
        match self.subject.difference(&replay.observe()?, expected) {
            Some(difference) => Err(format!("{otherwise} ({difference})")),
            None => Ok(()),
        }
    }
}

/// Returns up to `count` evenly spaced items, starting with the first.
fn spread<T>(items: impl ExactSizeIterator<Item = T>, count: usize) -> impl Iterator<Item = T> {
    let step = items.len().div_ceil(count).max(1);
    items.step_by(step)
}
