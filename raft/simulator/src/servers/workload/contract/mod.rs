//! Checks that a user's database keeps the contract of [`OnDiskStateMachine`](quorate::state::OnDiskStateMachine).
//!
//! A random plan rarely crashes a server or takes a snapshot just when that exposes a bug, and the symptom then
//! appears far from its cause. So the simulation's commands are recorded, and afterwards replayed directly on the
//! database: first undisturbed, as the [`Reference`], and then once for each [`Rule`].

mod replay;
pub(in crate::servers) mod script;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate::{
    internals::encode_snapshot,
    state::{DatabaseSnapshot, Digest},
};

use self::{
    replay::{Checked, Observation, Replay, Subject, attempt},
    script::Script,
};
use crate::{
    counts::{Count, Counts},
    typed::{AnyTypedWorkload, AnyView, Initial},
    violation::{BrokenGuarantee, Violation},
};

/// How many calls are disturbed for each rule. Each one copies the whole database.
const PROBES: usize = 24;

/// For how many calls a view is held at most.
const VIEW_CALLS: usize = 64;

/// How many calls share a transaction. A later call can hide a difference in a large batch, and a small batch
/// separates more calls that interact.
const BATCH_SIZES: [usize; 2] = [3, 64];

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
    AtomicCommits,
    CompleteSnapshots,
    StableSnapshots,
}

impl Rule {
    /// Each rule is tested with methods that the earlier rules have tested.
    const ALL: [Self; 6] = [
        Self::IsolatedViews,
        Self::IsolatedQueries,
        Self::CompleteReopening,
        Self::AtomicCommits,
        Self::CompleteSnapshots,
        Self::StableSnapshots,
    ];

    const fn text(self) -> &'static str {
        match self {
            Self::IsolatedViews => "`view` must return the last commit, isolated from later changes",
            Self::IsolatedQueries => "`query` must read only its `view`",
            Self::CompleteReopening => "`open` must recover the whole state as of the last `sync`",
            Self::AtomicCommits => {
                "only `commit` may persist the changes of `apply`, atomically with the metadata"
            }
            Self::CompleteSnapshots => "`snapshot` and `restore` must preserve the whole state",
            Self::StableSnapshots => "a `snapshot` must not change while later commands are committed",
        }
    }
}

const BATCH_RULE: &str = "with `BATCH_COMMITS`, the results of `apply` must not depend on batch boundaries";

/// Checks the database of one group. Does nothing if the workload has none.
pub(in crate::servers) fn check(
    workload: &dyn AnyTypedWorkload,
    script: &Script,
    counts: &mut Counts,
) -> Result<(), BrokenGuarantee> {
    let Initial::OnDisk(open) = workload.state() else { return Ok(()) };
    let subject = Subject { workload, open: &open, script };
    let reference = Reference::record(subject);
    let changes = reference.changes();
    counts.count(if changes.is_empty() { Count::DatabasesNotChecked } else { Count::DatabasesChecked });
    let probes = reference.probes(&changes);
    let checked = Rule::ALL
        .into_iter()
        .try_for_each(|rule| reference.check_rule(rule, &changes, &probes))
        .and_then(|()| BATCH_SIZES.into_iter().try_for_each(|size| reference.check_batches(size)));
    match checked {
        // A nondeterministic database differs from the reference without any disturbance. The comparison of the
        // replicas reports that.
        Err(message) if Reference::record(subject).has_same_results(&reference) => {
            Err(BrokenGuarantee::new(Violation::DATABASE_CONTRACT, message))
        }
        _ => Ok(()),
    }
}

/// The results of a replay in which each call has its own commit, and nothing else happens.
struct Reference<'a> {
    subject: Subject<'a>,
    /// The state before each call, and after the last.
    states: Vec<Observation>,
    /// The reply to each call that is a command.
    replies: Vec<Option<Bytes>>,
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
    /// Replays the script up to the first call that fails. The simulation itself reports such a call.
    fn record(subject: Subject<'a>) -> Self {
        let (mut states, mut replies) = (Vec::new(), Vec::new());
        let _ended = Replay::create(subject, None, 0).and_then(|mut replay| {
            states.push(replay.observe()?);
            for _ in &subject.script.calls {
                let reply = replay.step()?;
                states.push(replay.observe()?);
                replies.push(reply);
            }
            Ok(())
        });
        Self { subject, states, replies }
    }

    fn has_same_results(&self, other: &Self) -> bool {
        let mut replies = other.replies.iter().enumerate();
        self.states == other.states && replies.all(|(call, it)| self.expect_reply(call, it.as_ref()).is_ok())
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

    /// Checks a rule at the calls in `probes`, and reports the earliest call that breaks it since the previous probe.
    fn check_rule(&self, rule: Rule, changes: &BTreeSet<usize>, probes: &BTreeSet<usize>) -> Checked {
        let mut probes = probes.clone();
        if let Rule::IsolatedViews = rule {
            probes.extend(changes);
        }
        let Err(found) = self.disturb(rule, &probes) else { return Ok(()) };
        probes.extend(changes.range(found.right_until..found.call));
        let Finding { call, what, .. } = self.disturb(rule, &probes).err().unwrap_or(found);
        Err(format!("{}, but {what}; the call is {}", rule.text(), self.subject.describe(call)))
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
                let [first, second] = [(); 2].map(|()| self.subject.answers(&*view));
                self.step(&mut replay)?;
                // Ignore the queries whose answers change by themselves.
                let mut answers = first.iter().zip(second).zip(self.subject.answers(&*view));
                if answers.any(|((first, second), after)| *first == second && second != after) {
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
            Rule::AtomicCommits => self.probe_commit(&mut replay)?,
            Rule::CompleteSnapshots => {
                self.step(&mut replay)?;
                self.expect_state(&replay, "a call has a different effect after an earlier restore")?;
                replay.sync()?;
                let snapshot = attempt("snapshot", || Ok(encode_snapshot(&replay.database.snapshot()?)?))?;
                replay = Replay::create(self.subject, Some(&snapshot), before + 1)?;
                self.expect_state(&replay, "the state differs if it is restored after a call")?;
            }
            Rule::StableSnapshots => self.probe_snapshot(&mut replay)?,
        }
        Ok(replay)
    }

    fn probe_views(&self, replay: &mut Replay<'a>) -> Checked {
        let before = replay.position;
        let expect = |position, view: &dyn AnyView, otherwise| {
            self.expect(position, &self.subject.observe(view)?, otherwise)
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
        let read = |snapshot: &DatabaseSnapshot| attempt("snapshot", || Ok(encode_snapshot(snapshot)?));
        replay.sync()?;
        let snapshot = attempt("snapshot", || replay.database.snapshot())?;
        self.step(replay)?;
        replay.sync()?;
        let bytes = read(&snapshot)?;
        let restored = Replay::create(self.subject, Some(&bytes), before)?;
        self.expect_state(&restored, "one that is taken before a call and read after it has another state")?;
        // A database may reuse the pages of a snapshot only many commits later.
        match replay.held_snapshot.replace((snapshot, bytes)) {
            Some((held, bytes)) if read(&held)? != bytes => {
                Err("one yields other bytes after a later call".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Replays the script in batches of `size` calls, and reports the first call that makes a difference.
    fn check_batches(&self, size: usize) -> Checked {
        let ends_batch = |call: usize| (call + 1).is_multiple_of(size) || call + 1 == self.replies.len();
        let Err(found) = self.batch(ends_batch, usize::MAX) else { return Ok(()) };
        let mut shorter = found.right_until..found.call;
        let earlier =
            shorter.find_map(|last| self.batch(|call| call == last || ends_batch(call), last).err());
        let Finding { right_until, call, what } = earlier.unwrap_or(found);
        let (call, first) = (self.subject.describe(call), self.subject.describe(right_until));
        Err(format!("{BATCH_RULE}, but {what}; the call is {call}, and its batch begins with {first}"))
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
        self.expect(replay.position, &replay.observe()?, otherwise)
    }

    fn expect(&self, position: usize, state: &Observation, otherwise: &str) -> Checked {
        if self.states.get(position) == Some(state) { Ok(()) } else { Err(otherwise.to_owned()) }
    }
}

/// Returns up to `count` evenly spaced items, starting with the first.
fn spread<T>(items: impl ExactSizeIterator<Item = T>, count: usize) -> impl Iterator<Item = T> {
    let step = items.len().div_ceil(count).max(1);
    items.step_by(step)
}
