//! Tests for the outcomes of pending proposals.

use super::*;
use crate::{
    Ticket,
    consensus::{StateRole, Term},
    tests::{many, one},
};

const TIMEOUT: u64 = 10;

fn pending_proposals() -> PendingProposals {
    PendingProposals::new(EntryId::ZERO)
}

fn wait(pending_proposals: &mut PendingProposals, term: u64, index: u64) -> Ticket<&'static str> {
    let (mut waiter, ticket) = one();
    waiter.mark_in_doubt();
    pending_proposals.wait_for_entries(EntryId::new(term, index), waiter, 0);
    ticket
}

/// Waits for `count` entries, starting at index `first`.
fn wait_for_many(
    pending_proposals: &mut PendingProposals,
    term: u64,
    first: u64,
    count: usize,
) -> Ticket<Vec<&'static str>> {
    let (mut waiter, ticket) = many(count);
    waiter.mark_in_doubt();
    pending_proposals.wait_for_entries(EntryId::new(term, first), waiter, 0);
    ticket
}

fn apply(pending_proposals: &mut PendingProposals, term: u64, index: u64, response: &'static str) {
    apply_run(pending_proposals, &[(term, index)], response);
}

/// Applies entries with the given terms and indexes, all with the same response.
fn apply_run(pending_proposals: &mut PendingProposals, ids: &[(u64, u64)], response: &'static str) {
    let run: Vec<_> =
        ids.iter().map(|(term, index)| Entry::command(EntryId::new(*term, *index), response)).collect();
    pending_proposals.on_committed(&run, None, 0, |entries, client| {
        assert_eq!(entries.len(), client.count(), "a response for each request");
        drop(client.complete(entries.iter().map(|_| Outcome::Applied(response))));
    });
}

const OVERWRITTEN: Outcome<&str> = Outcome::rejected(RejectionReason::Overwritten, None);
const PASSED: Outcome<&str> = Outcome::Unknown(UnknownReason::CoveredBySnapshot);

#[test]
fn each_waiter_gets_the_response_to_its_own_entry() {
    let mut pending_proposals = pending_proposals();
    let (mut first, mut second) = (wait(&mut pending_proposals, 1, 2), wait(&mut pending_proposals, 1, 4));
    apply(&mut pending_proposals, 1, 1, "not asked for");
    apply(&mut pending_proposals, 1, 2, "two");
    apply(&mut pending_proposals, 1, 3, "not asked for");
    assert_eq!(first.try_take(), Some(Outcome::Applied("two")));
    assert_eq!(second.try_take(), None);
    apply(&mut pending_proposals, 1, 4, "four");
    assert_eq!(second.try_take(), Some(Outcome::Applied("four")));
}

#[test]
fn overwritten_proposal_gets_no_foreign_response() {
    let mut pending_proposals = pending_proposals();
    let mut deposed = wait(&mut pending_proposals, 1, 2);
    // This node becomes the leader again, and proposes a command at the same index before the first one is
    // decided.
    let mut again = wait(&mut pending_proposals, 3, 2);
    apply(&mut pending_proposals, 1, 1, "not asked for");
    apply(&mut pending_proposals, 3, 2, "of term 3");
    assert_eq!(deposed.try_take(), Some(OVERWRITTEN));
    assert_eq!(again.try_take(), Some(Outcome::Applied("of term 3")));
}

#[test]
fn entry_of_a_newer_term_fails_later_proposals_of_older_terms() {
    let mut pending_proposals = pending_proposals();
    let mut before = wait(&mut pending_proposals, 1, 1);
    let mut behind = wait(&mut pending_proposals, 1, 9);
    let mut newer = wait(&mut pending_proposals, 2, 3);
    apply(&mut pending_proposals, 1, 1, "one");
    apply(&mut pending_proposals, 2, 2, "blank");
    assert_eq!(before.try_take(), Some(Outcome::Applied("one")));
    assert_eq!(behind.try_take(), Some(OVERWRITTEN));
    assert_eq!(newer.try_take(), None);
    apply(&mut pending_proposals, 2, 3, "three");
    assert_eq!(newer.try_take(), Some(Outcome::Applied("three")));
}

#[test]
fn snapshot_resolves_proposals_as_unknown_or_overwritten() {
    let mut pending_proposals = pending_proposals();
    let mut inside = wait(&mut pending_proposals, 1, 2);
    let mut at_the_end = wait(&mut pending_proposals, 2, 5);
    let mut too_new_for_its_place = wait(&mut pending_proposals, 3, 4);
    let mut too_old_for_its_place = wait(&mut pending_proposals, 1, 7);
    let mut later = wait(&mut pending_proposals, 2, 6);
    pending_proposals.on_restored(EntryId::new(2, 5), None, 0);
    assert_eq!(inside.try_take(), Some(PASSED));
    assert_eq!(at_the_end.try_take(), Some(PASSED));
    assert_eq!(too_new_for_its_place.try_take(), Some(OVERWRITTEN));
    assert_eq!(too_old_for_its_place.try_take(), Some(OVERWRITTEN));
    assert_eq!(later.try_take(), None);
}

#[test]
fn waiter_for_an_already_applied_index_is_resolved_at_once() {
    let mut pending_proposals = pending_proposals();
    apply(&mut pending_proposals, 2, 5, "five");
    assert_eq!(wait(&mut pending_proposals, 2, 5).try_take(), Some(PASSED));
    assert_eq!(wait(&mut pending_proposals, 2, 4).try_take(), Some(PASSED));
    assert_eq!(wait(&mut pending_proposals, 1, 5).try_take(), Some(OVERWRITTEN));
    assert_eq!(pending_proposals.len(), 0);
}

#[test]
fn proposal_times_out_after_the_leader_is_lost() {
    let mut pending_proposals = pending_proposals();
    let mut ticket = wait(&mut pending_proposals, 1, 2);
    let nobody = Leadership { term: Term(1), role: StateRole::Follower, leader: None };
    pending_proposals.on_leadership(nobody, 5);
    // Repeated elections do not extend the timeout.
    pending_proposals.on_leadership(Leadership { term: Term(2), ..nobody }, 12);
    pending_proposals.on_tick(15, TIMEOUT);
    assert_eq!(ticket.try_take(), None);
    pending_proposals.on_tick(16, TIMEOUT);
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Undecided)));
}

#[test]
fn proposal_timeout_restarts_when_the_commit_index_advances() {
    let mut pending_proposals = pending_proposals();
    let mut ticket = wait(&mut pending_proposals, 1, 3);
    let own = Leadership { term: Term(1), role: StateRole::Leader, leader: Some(NodeId(1)) };
    pending_proposals.on_leadership(own, 1);
    let blank = Entry::noop(EntryId::new(1, 1));
    pending_proposals.on_committed(&[blank], None, 8, |_, _| panic!("no client waits for this entry"));
    pending_proposals.on_tick(18, TIMEOUT);
    assert_eq!(ticket.try_take(), None);
    pending_proposals.on_tick(19, TIMEOUT);
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Undecided)));
}

#[test]
fn forwarded_proposal_is_resolved_according_to_the_forward_outcome() {
    let mut pending_proposals = pending_proposals();
    let id = |sequence| ForwardId { origin: NodeId(2), sequence };
    let mut forward = |sequence| {
        let (waiter, ticket) = one();
        pending_proposals.wait_for_forwards(id(sequence), waiter);
        ticket
    };
    let (mut appended, mut rejected, mut unknown) = (forward(1), forward(2), forward(3));
    let outcomes = [
        (1, ForwardOutcome::Appended(EntryId::new(1, 2))),
        (2, ForwardOutcome::Rejected),
        (3, ForwardOutcome::Unknown),
    ];
    for (sequence, outcome) in outcomes {
        pending_proposals.on_forward(Forward { id: id(sequence), outcome }, None, 0);
    }
    apply(&mut pending_proposals, 1, 2, "two");
    assert_eq!(appended.try_take(), Some(Outcome::Applied("two")));
    assert_eq!(rejected.try_take(), Some(Outcome::rejected(RejectionReason::RejectedByLeader, None)));
    assert_eq!(unknown.try_take(), Some(Outcome::Unknown(UnknownReason::ForwardUnanswered)));
}

#[test]
fn dropped_waiter_resolves_as_stopped() {
    let mut pending_proposals = pending_proposals();
    let mut ticket = wait(&mut pending_proposals, 1, 2);
    drop(pending_proposals);
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
}

#[test]
fn partly_committed_batch_stays_pending() {
    let mut pending_proposals = pending_proposals();
    let (mut many, mut next) =
        (wait_for_many(&mut pending_proposals, 1, 2, 5), wait(&mut pending_proposals, 1, 7));
    assert_eq!(pending_proposals.len(), 6);
    apply_run(&mut pending_proposals, &[(1, 1), (1, 2), (1, 3)], "first");
    assert_eq!(pending_proposals.len(), 4);
    apply_run(&mut pending_proposals, &[(1, 4)], "second");
    assert_eq!((many.try_take(), pending_proposals.len()), (None, 3));
    apply_run(&mut pending_proposals, &[(1, 5), (1, 6), (1, 7)], "third");
    let responses = vec!["first", "first", "second", "third", "third"];
    assert_eq!(many.try_take(), Some(Outcome::Applied(responses)));
    assert_eq!((next.try_take(), pending_proposals.len()), (Some(Outcome::Applied("third")), 0));
}

#[test]
fn batch_with_an_overwritten_tail_resolves_as_partly_applied() {
    let mut pending_proposals = pending_proposals();
    let partly = |applied| Some(Outcome::Unknown(UnknownReason::PartlyApplied { applied }));
    let mut in_one_run = wait_for_many(&mut pending_proposals, 1, 1, 3);
    apply_run(&mut pending_proposals, &[(1, 1), (1, 2), (2, 3)], "kept");
    assert_eq!(in_one_run.try_take(), partly(2));
    let mut at_the_end = wait_for_many(&mut pending_proposals, 2, 4, 3);
    apply_run(&mut pending_proposals, &[(2, 4)], "kept");
    apply_run(&mut pending_proposals, &[(3, 5)], "blank");
    assert_eq!((at_the_end.try_take(), pending_proposals.len()), (partly(1), 0));
}

#[test]
fn proposals_of_two_terms_at_the_same_indexes_are_kept_separate() {
    let mut pending_proposals = pending_proposals();
    let mut deposed = wait_for_many(&mut pending_proposals, 1, 2, 8);
    // Another leader has committed only the first two. Then this node becomes the leader again, and proposes
    // new commands before the others are decided.
    let mut again = wait_for_many(&mut pending_proposals, 3, 5, 2);
    apply_run(&mut pending_proposals, &[(1, 1), (1, 2), (1, 3)], "of term 1");
    assert_eq!(pending_proposals.len(), 6 + 2);
    apply_run(&mut pending_proposals, &[(3, 4), (3, 5), (3, 6)], "of term 3");
    assert_eq!(deposed.try_take(), Some(Outcome::Unknown(UnknownReason::PartlyApplied { applied: 2 })),);
    assert_eq!(again.try_take(), Some(Outcome::Applied(vec!["of term 3"; 2])));
    assert_eq!(pending_proposals.len(), 0);
}

#[test]
fn batch_covered_wholly_or_partly_by_a_snapshot_resolves_as_unknown() {
    let mut pending_proposals = pending_proposals();
    let mut contained = wait_for_many(&mut pending_proposals, 1, 1, 5);
    let mut in_part = wait_for_many(&mut pending_proposals, 2, 5, 4);
    pending_proposals.on_restored(EntryId::new(2, 6), None, 0);
    assert_eq!(contained.try_take(), Some(Outcome::Unknown(UnknownReason::CoveredBySnapshot)));
    assert_eq!((in_part.try_take(), pending_proposals.len()), (None, 2));
    apply_run(&mut pending_proposals, &[(2, 7), (2, 8)], "late");
    assert_eq!(in_part.try_take(), Some(Outcome::Unknown(UnknownReason::CoveredBySnapshot)));
}

#[test]
fn forwarded_batch_resolves_once_with_responses_in_request_order() {
    let mut pending_proposals = pending_proposals();
    let (mut waiter, mut ticket) = many(3);
    waiter.mark_in_doubt();
    let first = ForwardId { origin: NodeId(2), sequence: 7 };
    pending_proposals.wait_for_forwards(first, waiter);
    assert_eq!(pending_proposals.len(), 3);
    // The network reordered the proposals.
    for (n, index) in [(2, 1), (0, 2), (1, 3)] {
        let outcome = ForwardOutcome::Appended(EntryId::new(1, index));
        pending_proposals.on_forward(Forward { id: first.nth(n), outcome }, None, 0);
    }
    for (index, response) in [(1, "third"), (2, "first"), (3, "second")] {
        assert_eq!(ticket.try_take(), None);
        apply(&mut pending_proposals, 1, index, response);
    }
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(vec!["first", "second", "third"])));
}
