//! Tests that the checker detects a violation of each invariant.

use super::*;

fn members() -> Membership {
    Membership::of_voters([1, 2, 3].map(NodeId))
}

/// Returns a follower whose log ends with the entry `last`, given as (term, index).
fn view(id: u64, term: u64, last: (u64, u64)) -> View {
    let hard_state = HardState { term: Term(term), ..HardState::default() };
    View { id: NodeId(id), hard_state, is_leader: false, last: EntryId::new(last.0, last.1) }
}

fn committing(node: View, index: u64) -> View {
    View { hard_state: HardState { commit: LogIndex(index), ..node.hard_state }, ..node }
}

/// Elects a candidate with the vote of `voter`, and returns it as the leader.
fn elect(group: &mut Group, candidate: View, voter: u64) -> Result<View, BrokenGuarantee> {
    let term = candidate.hard_state.term;
    group.on_vote(NodeId(voter), term, candidate.id)?;
    let leader =
        View { is_leader: true, last: EntryId::new(term.0, candidate.last.index.0 + 1), ..candidate };
    group.on_change(candidate, leader, &members()).map(|()| leader)
}

/// Returns a group and its leader. The group's first entry is durable on n1 and n2, and is committed.
fn with_commit() -> (Group, View) {
    let mut group = Group::default();
    let leader = elect(&mut group, view(1, 1, (0, 0)), 2).unwrap();
    for id in [1, 2] {
        group.on_start(0, view(id, 1, (1, 1))).unwrap();
    }
    group.on_change(leader, committing(leader, 1), &members()).unwrap();
    (group, committing(leader, 1))
}

#[test]
fn each_invariant_can_be_violated() {
    type Mistake = fn(&mut Group, View) -> Checked;
    fn send(group: &mut Group, message: Message) -> Checked {
        group.on_sent(0, &Envelope { from: NodeId(2), to: NodeId(1), term: Term(1), message })
    }
    let mistakes: [(&str, Mistake); 15] = [
        (ONE_VOTE, |group, _| elect(group, view(3, 1, (0, 0)), 2).map(drop)),
        (ELECTION_SAFETY, |group, _| elect(group, view(3, 1, (0, 0)), 3).map(drop)),
        (ELECTION_SAFETY, |group, _| elect(group, view(2, 2, (1, 1)), 2).map(drop)),
        (ELECTION_SAFETY, |group, _| send(group, Message::CommitNotice { commit: LogIndex(1) })),
        (LEADER_COMPLETENESS, |group, _| elect(group, view(3, 2, (0, 0)), 2).map(drop)),
        (MONOTONIC, |group, leader| group.on_change(leader, committing(leader, 0), &members())),
        (COMMITMENT, |group, leader| {
            group.on_change(leader, committing(View { last: EntryId::new(1, 2), ..leader }, 2), &members())
        }),
        // Figure 8: the leader wrongly commits an entry from an earlier term by counting replicas.
        (COMMITMENT, |group, _| {
            let leader = elect(group, view(2, 2, (1, 2)), 3)?;
            for id in [2, 3] {
                group.on_stored(view(id, 2, (2, 3)));
            }
            group.on_change(leader, committing(leader, 2), &members())
        }),
        (STATE_MACHINE_SAFETY, |group, _| group.check_committed(EntryId::new(2, 1))),
        (DURABLE_BEFORE_SENT, |group, _| send(group, Message::AppendAccepted { matched: LogIndex(2) })),
        (DURABLE_BEFORE_SENT, |group, _| {
            send(group, Message::VoteResponse { granted: true, committed: None })
        }),
        (RECOVERY, |group, _| group.on_start(0, view(2, 1, (0, 0)))),
        (LOG_MATCHING, |group, leader| {
            group.on_entry(leader.last, &Entry::command(leader.last, "a"))?;
            group.on_entry(leader.last, &Entry::command(leader.last, "b"))
        }),
        (LOG_MATCHING, |group, _| {
            elect(group, view(2, 2, (1, 1)), 3)?;
            group.check_prefix(EntryId::new(1, 2), LogIndex(3), EntryId::new(2, 3))
        }),
        (CONFIGURATIONS, |group, leader| {
            group.on_membership(leader.last, &members())?;
            group.on_membership(leader.last, &Membership::default())
        }),
    ];
    for (number, (guarantee, mistake)) in mistakes.into_iter().enumerate() {
        let (mut group, leader) = with_commit();
        assert_eq!(
            mistake(&mut group, leader).map_err(|broken| broken.guarantee),
            Err(guarantee),
            "mistake {number}"
        );
    }
}
