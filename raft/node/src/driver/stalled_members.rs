//! Detects members that respond to this leader but acknowledge no entries.
//!
//! Such a member is either slow, or never receives the entries, for example because they exceed the transport's
//! message size limit. After an unacknowledged append, the leader sends empty appends, and the member's responses to
//! these show which is the case:
//!
//! - A member with a slow or full disk has the entries in memory, so it does not reject the empty appends. Neither
//!   does a member on a slow link, where the empty appends arrive after the entries.
//! - A member that never receives the entries rejects every empty append. Each rejection has the same hint (the
//!   member's last entry that could match the leader's log), because its log does not grow.

use std::time::Duration;

use super::{contacts::Contacts, context::Context};
use crate::{
    consensus::{EntryId, LogIndex, NodeId, RawNode, StateRole},
    health::Kind,
};

/// The minimum time without progress before a member counts as stalled.
const STALL_TIME_MIN: Duration = Duration::from_secs(5);

/// The responsive members that lack entries, other than those that are receiving a snapshot.
#[derive(Default)]
pub(crate) struct StalledMembers(Vec<Lag>);

#[derive(Clone, Copy)]
struct Lag {
    node: NodeId,
    matched: LogIndex,
    /// The tick since which `matched` has not advanced.
    since: u64,
    /// The hint of the member's latest rejection, and the tick in which it first sent that hint.
    rejection: Option<(EntryId, u64)>,
    /// For how many ticks the member has repeated that hint.
    rejected_ticks: u64,
}

impl StalledMembers {
    pub(super) fn on_leadership(&mut self) {
        self.0 = Vec::new();
    }

    pub(super) fn on_append_rejected(&mut self, node: NodeId, hint: EntryId, now: u64) {
        let Some(lag) = self.0.iter_mut().find(|lag| lag.node == node) else { return };
        let first = match lag.rejection {
            Some((previous, first)) if previous == hint => first,
            Some(_) | None => now,
        };
        lag.rejection = Some((hint, first));
        lag.rejected_ticks = now - first;
    }

    pub(super) fn on_tick(&mut self, raw: &RawNode, contacts: &Contacts, context: &Context) {
        let before: Vec<_> = self.stalled(context).copied().collect();
        if raw.role() == StateRole::Leader {
            self.update(raw, contacts, context);
        }
        if !context.options.overrides.is_managed {
            let mut found = Vec::new();
            for lag in self.stalled(context) {
                let message = lag.describe(raw, contacts, context);
                found.push((context.conditions.about(lag.node), Kind::FollowerBehind, message));
            }
            let is_known =
                |lag: &Lag| lag.has_advanced(raw) || self.stalled(context).any(|it| it.node == lag.node);
            context.conditions.withdraw(Kind::FollowerBehind, |member| {
                !before.iter().any(|lag| member == Some(lag.node) && is_known(lag))
            });
            context.conditions.replace(&[Kind::FollowerBehind], &found);
        }
    }

    fn update(&mut self, raw: &RawNode, contacts: &Contacts, context: &Context) {
        let status = raw.status();
        let mut lags = Vec::new();
        for (node, progress) in status.progress {
            let matched = progress.matched;
            if matched >= status.last_index
                || progress.snapshot.is_some()
                || contacts.is_silent(node, context)
            {
                continue;
            }
            let known = self.0.iter().find(|lag| lag.node == node && lag.matched == matched);
            let new = Lag { node, matched, since: context.now(), rejection: None, rejected_ticks: 0 };
            lags.push(known.copied().unwrap_or(new));
        }
        self.0 = lags;
    }

    pub(super) fn nodes(&self, context: &Context) -> Vec<NodeId> {
        self.stalled(context).map(|lag| lag.node).collect()
    }

    fn stalled(&self, context: &Context) -> impl Iterator<Item = &Lag> {
        self.0.iter().filter(|lag| context.now() - lag.since >= timeout(context))
    }
}

impl Lag {
    fn has_advanced(&self, raw: &RawNode) -> bool {
        raw.status()
            .progress
            .iter()
            .any(|(node, progress)| *node == self.node && progress.matched > self.matched)
    }

    fn describe(&self, raw: &RawNode, contacts: &Contacts, context: &Context) -> String {
        let Self { node, matched, .. } = *self;
        // A member also drops appends itself, while its state machine is far behind.
        let has_backlog = contacts.applied(node).unwrap_or_default() < matched.min(raw.hard_state().commit);
        if self.rejected_ticks >= timeout(context) / 2 && !has_backlog {
            format!(
                "{node} responds to heartbeats, but the entries after index {matched} do not reach it; they \
                 may exceed the transport's message size limit (such as an HTTP body limit), in which case \
                 raise that limit on all nodes"
            )
        } else {
            format!("{node} is lagging and making no progress; check its status, disk and network")
        }
    }
}

/// Returns the number of ticks without progress after which a member counts as stalled.
fn timeout(context: &Context) -> u64 {
    context.stall_ticks().max(context.options.ticks_of(STALL_TIME_MIN))
}
