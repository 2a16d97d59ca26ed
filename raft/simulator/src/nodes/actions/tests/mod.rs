//! Tests that faults begin, overlap and end as a plan says, and never do more harm than a cluster can survive.

mod groups;
mod outsiders;
mod shortages;

use std::{thread, time::Duration};

use crate::{
    Count, Counts, Report,
    plan::{
        Action, Direction, JointTransition, NetworkConditions, Plan, Planned, PowerLoss, Profile, Target,
    },
    run,
    tests::Adding,
    trace::{Fate, What},
};
use quorate::NodeId;

/// A time long after every fault phase.
const FOR_EVER: Duration = Duration::from_secs(100_000);

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn node(id: u64) -> Target {
    Target::Node(NodeId(id))
}

/// Returns a plan with a good network and these actions, each with its time in seconds.
fn plan(voters: u64, actions: impl IntoIterator<Item = (u64, Action)>) -> Plan {
    let planned = |(at, action)| Planned::new(seconds(at), action);
    let mut plan = Profile::Baseline.draw(1, Some(voters));
    plan.network = NetworkConditions::fair();
    plan.fault_phase = seconds(20);
    plan.actions = actions.into_iter().map(planned).collect();
    plan.actions.sort_by_key(|planned| planned.at);
    plan
}

/// Executes a plan, and checks that there is no violation.
fn execute(plan: Plan) -> Report {
    let report = run(plan, Adding::new(), true);
    assert_eq!(report.violation, None, "{}", report.trace);
    report
}

/// Returns the seconds in which messages from or to a node were lost because a link was cut.
fn seconds_cut(report: &Report, id: NodeId) -> Vec<u64> {
    let mut sent_by_it = std::collections::BTreeSet::new();
    let mut cut = std::collections::BTreeSet::new();
    for record in report.trace.records() {
        if let What::Sent { number, .. } = &record.what
            && record.node == Some(id)
        {
            sent_by_it.insert(*number);
        }
        if let What::Ended { number, fate: Fate::Cut } = &record.what
            && (record.node == Some(id) || sent_by_it.contains(number))
        {
            cut.insert(record.at.as_secs());
        }
    }
    cut.into_iter().collect()
}

#[test]
fn a_link_is_mended_when_the_last_fault_that_cuts_it_ends() {
    let isolate =
        |lasts| Action::Isolate { target: node(1), direction: Direction::Both, lasts: seconds(lasts) };
    let partition = Action::Partition { side: vec![NodeId(1)], lasts: seconds(3) };
    let report = execute(plan(3, [(2, isolate(4)), (3, isolate(2)), (5, partition)]));
    assert_eq!(seconds_cut(&report, NodeId(1)), [2, 3, 4, 5, 6, 7]);
}

#[test]
fn a_node_that_is_cut_off_in_one_direction_is_heard_or_hears() {
    let isolate = |direction| Action::Isolate { target: node(1), direction, lasts: seconds(5) };
    for direction in [Direction::Inbound, Direction::Outbound] {
        let report = execute(plan(3, [(2, isolate(direction))]));
        let at_it = |wanted: bool| {
            let cut = report.trace.records().iter().filter(|record| {
                matches!(record.what, What::Ended { fate: Fate::Cut, .. })
                    && (record.node == Some(NodeId(1))) == wanted
            });
            cut.count()
        };
        assert!(at_it(direction == Direction::Inbound) > 0, "{direction:?}");
        assert_eq!(at_it(direction != Direction::Inbound), 0, "{direction:?}");
    }
}

#[test]
fn all_that_is_on_ends_with_the_storm() {
    let target = node(1);
    let faults = [
        Action::Isolate { target, direction: Direction::Both, lasts: FOR_EVER },
        Action::Cut { from: NodeId(2), to: NodeId(3), lasts: FOR_EVER },
        Action::Swizzle { go: vec![NodeId(1), NodeId(2)], back: vec![NodeId(2)], step: seconds(3) },
        Action::DegradeNetwork {
            conditions: NetworkConditions { lost: 1000, ..NetworkConditions::fair() },
            lasts: FOR_EVER,
        },
        Action::Crash { target, power: PowerLoss::Whole, down: FOR_EVER },
        Action::CrashAll { down: FOR_EVER },
        Action::Pause { target, lasts: FOR_EVER },
        Action::SlowDisk { target, sync: seconds(1), lasts: FOR_EVER },
        Action::StallDisk { target, lasts: FOR_EVER },
        Action::FillDisk { target, lasts: FOR_EVER },
        Action::FailSync { target, down: FOR_EVER },
        Action::ClockRate { target, rate: 900_000, lasts: FOR_EVER },
        Action::ClockStop { target, lasts: FOR_EVER },
    ];
    for fault in faults {
        // The fault happens at each node twice, so the cluster does nothing until it ends.
        let all = (1..=3).map(|id| (2 + id, to(&fault, id))).chain([(10, fault.clone())]);
        execute(plan(3, all));
    }
}

/// Returns the same fault at another node.
fn to(fault: &Action, id: u64) -> Action {
    let mut fault = fault.clone();
    if let Action::Isolate { target, .. }
    | Action::Crash { target, .. }
    | Action::Pause { target, .. }
    | Action::SlowDisk { target, .. }
    | Action::StallDisk { target, .. }
    | Action::FillDisk { target, .. }
    | Action::FailSync { target, .. }
    | Action::ClockRate { target, .. }
    | Action::ClockStop { target, .. } = &mut fault
    {
        *target = node(id);
    }
    fault
}

#[test]
fn a_lost_node_is_replaced_by_one_of_a_new_number() {
    for incarnations in [true, false] {
        let mut plan = plan(3, [(5, Action::Wipe { target: Target::Leader, down: seconds(1) })]);
        plan.nodes.incarnations = incarnations;
        let counts = execute(plan).counts;
        assert_eq!((counts.of(Count::FaultWipe), counts.of(Count::NodesReplaced)), (1, 1));
    }
}

#[test]
fn one_node_at_a_time_is_lost_and_none_of_two() {
    let wipe = |id| Action::Wipe { target: node(id), down: seconds(1) };
    let together = execute(plan(3, [(5, wipe(1)), (5, wipe(2)), (5, wipe(3))]));
    assert_eq!(together.counts.of(Count::FaultWipe), 1);
    let of_two = execute(plan(2, [(5, wipe(1))]));
    assert_eq!(of_two.counts.of(Count::FaultWipe), 0);
    let one_by_one = execute(plan(3, [(4, wipe(1)), (9, wipe(2)), (14, wipe(3))]));
    assert_eq!(one_by_one.counts.of(Count::NodesReplaced), 3);
}

#[test]
fn flipped_bits_are_noticed_or_do_not_matter() {
    let flip = |choice| Action::FlipBit { target: node(1), choice, down: seconds(1) };
    let mut counts = Counts::default();
    for choice in 0..8_u64 {
        let choice = choice.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        counts += &execute(plan(3, [(10, flip(choice))])).counts;
    }
    let [flipped, refused, replaced] =
        [Count::FaultBitFlip, Count::FaultLogRefused, Count::NodesReplaced].map(|count| counts.of(count));
    assert!(refused > 0 && refused < flipped, "{refused} of {flipped} refused");
    assert_eq!(refused, replaced);
}

#[test]
fn a_sync_that_fails_stops_the_node_until_it_is_started_again() {
    let report = execute(plan(3, [(5, Action::FailSync { target: node(2), down: seconds(4) })]));
    let of_it = report.trace.records().iter().filter(|record| record.node == Some(NodeId(2)));
    let lives = of_it.filter(|record| matches!(record.what, What::Started | What::Stopped(_)));
    let times: Vec<_> = lives.map(|record| record.at.as_secs()).collect();
    let [0, stopped @ (5 | 6), started] = times[..] else { panic!("{times:?}") };
    assert_eq!(started - stopped, 4);
}

#[test]
fn operators_try_again_until_the_membership_is_what_they_want() {
    let crash = Action::Crash { target: Target::Leader, power: PowerLoss::None, down: seconds(1) };
    let joint = Action::ChangeJointly {
        voters: vec![NodeId(5), NodeId(6)],
        learners: vec![NodeId(7)],
        gone: vec![NodeId(2)],
        transition: JointTransition::Explicit,
    };
    let ops = [
        Action::AddVoter { node: NodeId(4) },
        Action::Replace { target: node(3), new: NodeId(8) },
        joint,
        Action::Remove { target: node(1) },
        Action::AddLearner { node: NodeId(4) },
    ];
    let report = execute(plan(3, ops.into_iter().map(|op| (5, op)).chain([(5, crash)])));
    let said = report.trace.records().iter().map(|record| record.what.to_string());
    let done: Vec<_> = said.filter(|words| words.ends_with(" is done")).collect();
    assert_eq!(done.len(), 5, "{done:?}");
}

#[test]
fn operators_give_up_every_wish_for_a_node_that_has_gone() {
    let again = [Action::AddLearner { node: NodeId(1) }, Action::AddVoter { node: NodeId(1) }];
    let replace = Action::Replace { target: node(1), new: NodeId(4) };
    let report = execute(plan(3, [replace].into_iter().chain(again).map(|op| (5, op))));
    let said = report.trace.records().iter().map(|record| record.what.to_string());
    assert_eq!(said.filter(|words| words.contains(" is given up: ")).count(), 2, "{}", report.trace);
}

#[test]
fn an_upgraded_node_comes_back_and_is_understood() {
    let upgrades = (1..=3).map(|id| (3 * id, Action::Upgrade { target: node(id) }));
    assert_eq!(execute(plan(3, upgrades)).counts.of(Count::Upgrades), 3);
}

/// Runs seeds of a profile until everything that it is for has happened.
fn exercise(profile: Profile) {
    const SEEDS: u64 = 300;
    let mut counts = Counts::default();
    for seed in 1..=SEEDS {
        let report = run(profile.draw(seed, None), Adding::new(), false);
        assert_eq!(report.violation, None, "{profile}, seed {seed}");
        counts += &report.counts;
        if profile.expected().iter().all(|count| counts.of(*count) > 0) {
            return;
        }
    }
    let missing: Vec<_> = profile.expected().into_iter().filter(|count| counts.of(*count) == 0).collect();
    panic!("{profile} has not done in {SEEDS} seeds: {missing:?}");
}

#[test]
#[ignore = "it takes 15 seconds, and can only fail after a change of how plans are drawn; `.ci/nightly` includes it"]
fn each_profile_exercises_what_it_is_for() {
    // One after another, they would take longer than all other tests together.
    thread::scope(|scope| Profile::ALL.iter().for_each(|profile| drop(scope.spawn(|| exercise(*profile)))));
}
