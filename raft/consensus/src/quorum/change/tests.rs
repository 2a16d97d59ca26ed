//! Property tests of membership invariants under arbitrary changes.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// Chosen so that random node sets sometimes overlap, and all subsets can still be enumerated.
const NODES: u64 = 6;

type Nodes = BTreeSet<NodeId>;

fn any_step() -> impl Strategy<Value = ChangeStep> {
    (0..=NODES, 0..3_u8).prop_map(|(node, kind)| match kind {
        0 => ChangeStep::AddVoter(NodeId(node)),
        1 => ChangeStep::AddLearner(NodeId(node)),
        _ => ChangeStep::Remove(NodeId(node)),
    })
}

fn any_change() -> impl Strategy<Value = ConfChange> {
    let transition = prop_oneof![
        3 => Just(Transition::Auto),
        1 => Just(Transition::Implicit),
        1 => Just(Transition::Explicit),
    ];
    // Includes the empty list, which leaves a joint configuration.
    let steps = prop::collection::vec(any_step(), 0..4);
    let context = prop::collection::vec(any::<u8>(), 0..4);
    (transition, steps, context).prop_map(|(transition, steps, context)| ConfChange {
        transition,
        steps,
        context: Bytes::from(context),
        ..ConfChange::default()
    })
}

fn any_initial_members() -> impl Strategy<Value = Membership> {
    prop::collection::btree_set(1..=NODES, 1..4)
        .prop_map(|voters| Membership::of_voters(voters.into_iter().map(NodeId)))
}

/// Generates a membership by applying random changes.
fn any_membership() -> impl Strategy<Value = Membership> {
    (any_initial_members(), prop::collection::vec(any_change(), 0..8)).prop_map(
        |(initial_members, changes)| {
            changes
                .iter()
                .fold(initial_members, |membership, change| membership.after(change).unwrap_or(membership))
        },
    )
}

fn set(nodes: &[NodeId]) -> Nodes {
    nodes.iter().copied().collect()
}

fn is_ascending(nodes: &[NodeId]) -> bool {
    nodes.windows(2).all(|pair| pair[0] < pair[1])
}

/// Enumerates all quorums as bitmasks.
fn quorums(membership: &Membership) -> impl Iterator<Item = u64> + '_ {
    let has = |subset: u64, node: NodeId| subset & (1 << node.0) != 0;
    (0..1 << (NODES + 1)).filter(move |subset| membership.voters.is_quorum(|node| has(*subset, node)))
}

fn check(membership: &Membership) -> Result<(), TestCaseError> {
    let Membership { voters, learners, learners_next, auto_leave } = membership;
    let (incoming, outgoing) = (set(voters.incoming.nodes()), set(voters.outgoing.nodes()));
    prop_assert!(!incoming.is_empty(), "no voters: {membership}");
    prop_assert!(set(learners).is_disjoint(&incoming), "learner is an incoming voter: {membership}");
    prop_assert!(set(learners).is_disjoint(&outgoing), "learner is an outgoing voter: {membership}");
    prop_assert!(set(learners_next).is_disjoint(&incoming), "demoted voter is incoming: {membership}");
    prop_assert!(set(learners_next).is_subset(&outgoing), "demoted voter is not outgoing: {membership}");
    prop_assert!(!auto_leave || voters.is_joint(), "auto_leave is set, but not joint: {membership}");
    prop_assert!(!membership.contains(NodeId(0)), "node 0 is a member: {membership}");
    prop_assert!(is_ascending(learners) && is_ascending(learners_next), "unsorted learners: {membership}");
    prop_assert!(is_ascending(&membership.members().collect::<Vec<_>>()), "not ascending: {membership}");
    Ok(())
}

proptest! {
    #[test]
    fn membership_stays_valid_after_any_change(
        initial_members in any_initial_members(),
        changes in prop::collection::vec(any_change(), 1..12),
    ) {
        let mut membership = initial_members;
        for change in &changes {
            if let Ok(next) = membership.after(change) {
                membership = next;
            }
            check(&membership)?;
        }
    }

    #[test]
    fn quorums_before_and_after_a_change_overlap(membership in any_membership(), change in any_change()) {
        let Ok(next) = membership.after(&change) else { return Ok(()) };
        for before in quorums(&membership) {
            for after in quorums(&next) {
                prop_assert_ne!(before & after, 0, "{} and {} have disjoint quorums", membership, next);
            }
        }
    }

    #[test]
    fn simple_and_joint_changes_give_the_same_membership(initial_members in any_membership(), step in any_step()) {
        let simple = initial_members.after(&ConfChange::single(step));
        let joint = initial_members.after(&ConfChange::of([step], Transition::Explicit));
        let joint = joint.and_then(|joint| joint.after(&ConfChange::leave_joint()));
        prop_assert_eq!(simple, joint);
    }

    #[test]
    fn change_equals_its_steps_applied_in_order(initial_members in any_initial_members(), change in any_change()) {
        prop_assume!(!change.is_leave());
        let Ok(next) = initial_members.after(&change) else { return Ok(()) };
        let next = if next.voters.is_joint() { next.after(&ConfChange::leave_joint()).unwrap() } else { next };
        let (mut voters, mut learners) = (set(initial_members.voters.incoming.nodes()), set(&initial_members.learners));
        for step in &change.steps {
            let (ChangeStep::AddVoter(node) | ChangeStep::AddLearner(node) | ChangeStep::Remove(node)) = step;
            voters.remove(node);
            learners.remove(node);
            match step {
                ChangeStep::AddVoter(_) => voters.insert(*node),
                ChangeStep::AddLearner(_) => learners.insert(*node),
                ChangeStep::Remove(_) => false,
            };
        }
        prop_assert_eq!(set(next.voters.incoming.nodes()), voters);
        prop_assert_eq!(set(&next.learners), learners);
    }

    #[test]
    fn joint_membership_allows_no_change_except_leaving(membership in any_membership(), change in any_change()) {
        match membership.after(&change) {
            Ok(next) => prop_assert!(!membership.voters.is_joint() || (change.is_leave() && !next.voters.is_joint())),
            Err(ChangeError::AlreadyJoint) => prop_assert!(membership.voters.is_joint()),
            Err(ChangeError::NotJoint) => prop_assert!(!membership.voters.is_joint() && change.is_leave()),
            Err(_) => prop_assert!(!change.is_leave()),
        }
    }

    #[test]
    fn change_round_trips_through_its_encoding(change in crate::wire::tests::change()) {
        // The format is only preserved for single-step changes.
        let format = if change.single_step().is_some() { change.format } else { ChangeFormat::default() };
        prop_assert_eq!(ConfChange::from_data(&change.to_data()), Some(ConfChange { format, ..change }));
    }

    #[test]
    fn decoding_arbitrary_bytes_as_a_change_does_not_panic(data in prop::collection::vec(any::<u8>(), 0..40)) {
        let data = Bytes::from(data);
        if let Some(change) = ConfChange::from_data(&data) {
            prop_assert_eq!(change.to_data(), data);
        }
    }
}

#[test]
fn empty_membership_rejects_all_changes() {
    let nobody = Membership::default();
    let change = ConfChange::single(ChangeStep::AddVoter(NodeId(1)));
    assert_eq!(nobody.after(&change), Err(ChangeError::NotBootstrapped));
    assert_eq!(nobody.after(&ConfChange::leave_joint()), Err(ChangeError::NotBootstrapped));
}

#[test]
fn step_for_node_0_is_rejected_or_ignored_if_committed() {
    let membership = Membership::of_voters([NodeId(1)]);
    let change = |transition| {
        ConfChange::of([ChangeStep::Remove(NodeId(0)), ChangeStep::AddVoter(NodeId(2))], transition)
    };
    assert_eq!(membership.after(&change(Transition::Auto)), Err(ChangeError::ZeroId));
    let entry = Entry::command(crate::EntryId::new(1, 1), change(Transition::Explicit).to_data());
    let next = membership.after_committed(&entry).unwrap().result.unwrap();
    assert_eq!(next.voters.incoming.nodes(), [NodeId(1), NodeId(2)]);
    assert_eq!(next.voters.outgoing.nodes(), [NodeId(1)]);
}

#[test]
fn non_canonical_change_encoding_is_rejected() {
    let single = ConfChange::single(ChangeStep::AddVoter(NodeId(2))).to_data();
    let with_default_id = [&[SINGLE_WITH_ID][..], &[0; 8], &single[1..]].concat();
    let without_step = vec![SINGLE_V2, 0, 0, 0, 0];
    for data in [with_default_id, without_step] {
        assert_eq!(ConfChange::from_data(&data.into()), None);
    }
}
