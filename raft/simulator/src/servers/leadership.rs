//! Reports each server's leadership changes to the user's workload, and checks that guards do not overlap.

use std::time::Duration;

use parking_lot::Mutex;
use quorate::{FencingToken, GroupId, LeadershipChange, NodeId};

use crate::servers::{api::Handle, program::Output, shared::Context, workload};
use crate::{Random, counts::Count, os, typed::Leadership, violation::ensure};

/// Without clock faults, at most one node holds a guard at any moment.
const ONE_GUARD: &str = "one leadership guard at a time";

/// The maximum interval between two notifications that a leadership guard is still held.
const STEP_MAX: Duration = Duration::from_millis(40);

/// Reports each leadership guard that the server `node` acquires for a group, until the server stops.
pub(in crate::servers) fn run(
    context: &Context,
    (cluster, group): (u64, usize),
    node: NodeId,
    handle: &dyn Handle,
    output: &Mutex<Output>,
) {
    let mut random =
        Random::new(context.plan.seed, &format!("leader {node} of {group} at {:?}", context.now()));
    let Some(changes) = handle.leadership() else { return };
    for change in changes {
        let LeadershipChange::Started(guard) = change else { continue };
        let token = guard.token();
        output.lock().guards.insert(group, (node, token));
        context.count(Count::Guards);
        notify(context, group, node, Leadership::Started(token), &mut random);
        while guard.is_held() {
            if context.plan.has_true_clocks() {
                check_is_latest(context, (cluster, handle.id()), token);
            }
            notify(context, group, node, Leadership::Held(token), &mut random);
            os::sleep(random.duration(Duration::from_millis(1), STEP_MAX));
        }
        output.lock().guards.remove(&group);
        notify(context, group, node, Leadership::Ended(token), &mut random);
    }
}

/// Checks that the group has not issued a newer guard than `token`, which is still held.
fn check_is_latest(context: &Context, group: (u64, Option<GroupId>), token: FencingToken) {
    let latest = context.lock().latest_guards.insert(group, token).unwrap_or(token);
    let overlap = || format!("guard {token} is still held although guard {latest} was issued");
    context.report(0, ensure(latest <= token, ONE_GUARD, overlap));
}

/// Reports [`Leadership::Ended`] for each guard that an exited process still held.
pub(in crate::servers) fn on_exit(context: &Context, output: &Mutex<Output>, random: &mut Random) {
    let guards = std::mem::take(&mut output.lock().guards);
    for (group, (node, token)) in guards {
        notify(context, group, node, Leadership::Ended(token), random);
    }
}

fn notify(context: &Context, group: usize, node: NodeId, leadership: Leadership, random: &mut Random) {
    if let Some(workload) = workload::get(group) {
        workload.on_leadership(node, context.now(), leadership, random);
    }
}
