//! Reports each server's leadership changes to the user's workload, and checks that guards do not overlap.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quorate::{FencingToken, GroupId, LeadershipChange, NodeId};

use super::handle::Handle;
use crate::{
    Random,
    context::{Context, local},
    counts::Count,
    os,
    typed::Leadership,
    violation::ensure,
    workload,
};

/// Without clock faults, at most one node holds a guard at any moment.
const ONE_GUARD: &str = "one leadership guard at a time";

/// The maximum interval between two notifications that a leadership guard is still held.
const STEP_MAX: Duration = Duration::from_millis(40);

/// The leadership guards that one server holds, keyed by group.
pub(super) type HeldGuards = BTreeMap<usize, (NodeId, FencingToken)>;

#[derive(Default)]
struct LatestGuards {
    /// The highest fencing token of any guard so far, by cluster ID and group ID.
    tokens: BTreeMap<(u64, Option<GroupId>), FencingToken>,
}

/// Reports each leadership guard that the server `node` acquires for a group, until the server stops.
pub(crate) fn run(
    context: &Context,
    (cluster, group): (u64, usize),
    node: NodeId,
    handle: &dyn Handle,
    held: &Mutex<HeldGuards>,
) {
    let mut random =
        Random::new(context.plan.seed, &format!("leader {node} of {group} at {:?}", context.now()));
    let Some(changes) = handle.leadership() else { return };
    for change in changes {
        let LeadershipChange::Started(guard) = change else { continue };
        let token = guard.token();
        held.lock().insert(group, (node, token));
        context.count(Count::Guards);
        notify(context, group, node, Leadership::Started(token), &mut random);
        while guard.is_held() {
            if context.plan.has_true_clocks() {
                check_is_latest(context, (cluster, handle.id()), token);
            }
            notify(context, group, node, Leadership::Held(token), &mut random);
            os::sleep(random.duration(Duration::from_millis(1), STEP_MAX));
        }
        held.lock().remove(&group);
        notify(context, group, node, Leadership::Ended(token), &mut random);
    }
}

/// Checks that the group has not issued a newer guard than `token`, which is still held.
fn check_is_latest(context: &Context, group: (u64, Option<GroupId>), token: FencingToken) {
    let latest = local::<LatestGuards>().borrow_mut().tokens.insert(group, token).unwrap_or(token);
    let overlap = || format!("guard {token} is still held although guard {latest} was issued");
    context.report(0, ensure(latest <= token, ONE_GUARD, overlap));
}

/// Reports [`Leadership::Ended`] for each guard that an exited process still held.
pub(crate) fn on_exit(context: &Context, held: &Mutex<HeldGuards>, random: &mut Random) {
    let guards = std::mem::take(&mut *held.lock());
    for (group, (node, token)) in guards {
        notify(context, group, node, Leadership::Ended(token), random);
    }
}

fn notify(context: &Context, group: usize, node: NodeId, leadership: Leadership, random: &mut Random) {
    if let Some(workload) = workload::get(group) {
        workload.on_leadership(node, context.now(), leadership, random);
    }
}
