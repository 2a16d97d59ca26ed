//! Checks that a server's change feed reports exactly what its replica applied, except where it reports a gap.
//!
//! A subscriber computes the ledger's digest from the feed alone. Each reply contains the replica's digest, so a
//! missing, repeated or misplaced command, time advance or version shows in the next reply.

use std::time::Duration;

use quorate::{CallError, Change, LogIndex};
use quorate_simulator::{
    Count, Random,
    commands::{Command, Known, View},
    context::Context,
    os,
    servers::handle::{Feed, Handle, LedgerChange, NextChange, Summary},
    violation::{BrokenGuarantee, ensure},
};

const COMPLETE_FEED: &str = "completeness of the change feed";

/// Bounds for the time until a subscriber replaces its feed with a new one.
const LIFETIME_MIN: Duration = Duration::from_millis(200);
const LIFETIME_MAX: Duration = Duration::from_secs(5);

/// A feed, and what its subscriber knows about the state.
struct Subscription {
    next: Box<NextChange>,
    /// `None` after a gap.
    mirror: Option<Summary>,
    /// The index of the last change, and whether that change was a command.
    last: (LogIndex, bool),
    /// The position of the last command. Even after a gap, no earlier command may follow.
    position: u64,
}

/// Returns whether the server on `host` has subscribers. Half of them do, so that both cases are simulated.
pub(crate) fn has_subscribers(context: &Context, host: usize) -> bool {
    let is_chosen = Random::new(context.plan.seed, &format!("feeds on {host}")).per_mille(500);
    is_chosen && context.plan.load.is_none()
}

/// Follows the feed of a group until the group is removed.
pub(crate) fn run(context: &Context, host: usize, group: usize, handle: &dyn Handle) {
    let mut random =
        Random::new(context.plan.seed, &format!("feed {host} of {group} at {:?}", context.now()));
    let mut current: Option<Subscription> = None;
    loop {
        // A read would keep an idle group from quiescing.
        let is_idle = context.lock().is_idle;
        if !is_idle {
            match handle.subscribe() {
                Ok(feed) => {
                    let new = Subscription::new(feed);
                    let position = new.position;
                    if let Some(mut old) = current.replace(new) {
                        context.report(group, old.check_has_reached(context, position));
                    }
                }
                Err(CallError::GroupRemoved) => return,
                Err(_) => {}
            }
        }
        let end = context.now() + random.duration(LIFETIME_MIN, LIFETIME_MAX);
        if let Some(subscription) = &mut current {
            context.report(group, subscription.follow(context, end));
        }
        os::sleep(end.saturating_sub(context.now()));
    }
}

impl Subscription {
    fn new(Feed { start, next }: Feed) -> Self {
        Self { next, position: start.view.position, mirror: Some(start), last: (LogIndex::ZERO, false) }
    }

    /// Checks the changes that arrive before `end`, and those that are already buffered.
    fn follow(&mut self, context: &Context, end: Duration) -> Result<(), BrokenGuarantee> {
        loop {
            match (self.next)(end.saturating_sub(context.now())) {
                Ok(Some(change)) => {
                    let is_gap = matches!(change, Change::Gap);
                    context.count(if is_gap { Count::FeedGaps } else { Count::FeedChanges });
                    self.on_change(change)?;
                }
                Ok(None) => return Ok(()),
                Err(_) => {
                    self.mirror = None;
                    return Ok(());
                }
            }
        }
    }

    /// Checks that the feed has delivered the commands up to `position`, which a read on its server has seen.
    fn check_has_reached(&mut self, context: &Context, position: u64) -> Result<(), BrokenGuarantee> {
        self.follow(context, context.now())?;
        ensure(self.mirror.is_none() || self.position >= position, COMPLETE_FEED, || {
            format!("a read has seen {position} commands, but the feed ends after {}", self.position)
        })
    }

    fn on_change(&mut self, change: LedgerChange) -> Result<(), BrokenGuarantee> {
        match change {
            Change::Applied { index, command: Known(command), reply } => {
                self.check_order(index, true)?;
                let reply = reply.map_err(|error| BrokenGuarantee::new(COMPLETE_FEED, error.to_string()))?;
                self.on_applied(&command, &reply)
            }
            Change::TimeAdvanced { index, passed } => {
                if let Some(mirror) = &mut self.mirror {
                    mirror.clock += passed;
                }
                self.check_order(index, false)
            }
            Change::VersionBegan { index, .. } => {
                if let Some(mirror) = &mut self.mirror {
                    mirror.view.upgrades += 1;
                }
                self.check_order(index, false)
            }
            Change::EpochBegan { index, .. } => self.check_order(index, false),
            _ => {
                self.mirror = None;
                Ok(())
            }
        }
    }

    /// Checks that indexes never decrease, and that a command is the last change of its entry.
    fn check_order(&mut self, index: LogIndex, is_command: bool) -> Result<(), BrokenGuarantee> {
        let (last, was_command) = std::mem::replace(&mut self.last, (index, is_command));
        ensure(index > last || (index == last && !was_command), COMPLETE_FEED, || {
            format!("a change at index {index} follows one at index {last}")
        })
    }

    fn on_applied(&mut self, command: &Command, reply: &View) -> Result<(), BrokenGuarantee> {
        if let Some(rule) = &reply.broken_rule {
            return Err(BrokenGuarantee::new(COMPLETE_FEED, format!("the reply in the feed says: {rule}")));
        }
        if let Some(number) = command.number() {
            ensure(reply.position > self.position, COMPLETE_FEED, || {
                format!("the command at position {} arrives after position {}", reply.position, self.position)
            })?;
            self.position = reply.position;
            if let Some(Summary { seed, view, clock }) = &mut self.mirror {
                view.append(number, *seed, *clock);
            }
        }
        let Some(Summary { view, .. }) = &self.mirror else { return Ok(()) };
        let essence = |view: &View| (view.position, view.time, view.upgrades, view.digest);
        ensure(essence(view) == essence(reply), COMPLETE_FEED, || {
            format!(
                "the feed leads to (position, time, upgrades, digest) {:?}, but the replica has {:?}",
                essence(view),
                essence(reply)
            )
        })
    }
}
