//! Tests of requests that were made together and share one ticket.

use super::completion::ReplySender;
use crate::runtime::{Completion, Outcome, RefusalReason, SystemClock, Ticket, UnknownReason};

fn refused() -> Outcome<u64> {
    Outcome::refused(RefusalReason::Overwritten, None)
}

/// Returns a client that has made `count` requests together, and its ticket.
fn together(count: usize) -> (ReplySender, Ticket<Vec<u64>>) {
    let (completion, ticket) = Completion::many(count);
    (completion.into(), ticket)
}

/// Returns the common outcome of several requests. Their single outcomes arrive in reverse order.
fn told(outcomes: Vec<Outcome<u64>>) -> Outcome<Vec<u64>> {
    let (mut rest, mut ticket) = together(outcomes.len());
    let clients: Vec<_> = outcomes.iter().map(|_| rest.split_front(1)).collect();
    assert_eq!(rest.count(), 0);
    for (client, outcome) in clients.into_iter().zip(outcomes).rev() {
        assert!(!ticket.is_done(), "one has not ended yet");
        client.expecting::<u64>().complete(outcome);
    }
    ticket.try_take().expect("all have ended")
}

#[test]
fn responses_stand_in_the_order_of_the_commands() {
    assert_eq!(told(vec![]), Outcome::Applied(vec![]));
    assert_eq!(told([5, 7, 9].map(Outcome::Applied).into()), Outcome::Applied(vec![5, 7, 9]));
}

#[test]
fn only_what_had_no_effect_at_all_is_refused() {
    assert_eq!(told(vec![refused(), refused()]), Outcome::refused(RefusalReason::Overwritten, None));
    assert_eq!(
        told(vec![Outcome::Applied(5), Outcome::Applied(7), refused()]),
        Outcome::Unknown(UnknownReason::PartlyApplied { applied: 2 })
    );
    let unknown = Outcome::Unknown(UnknownReason::Undecided);
    assert_eq!(told(vec![refused(), unknown]), Outcome::Unknown(UnknownReason::Undecided));
}

#[test]
fn requests_that_are_forgotten_are_told_too() {
    let (completion, mut ticket) = Completion::<u64>::many(2);
    drop(completion);
    assert_eq!(ticket.try_take(), Some(Outcome::refused(RefusalReason::Stopped, None)));
}

#[test]
fn each_part_takes_as_many_responses_as_it_has_requests() {
    let (mut rest, mut ticket) = together(5);
    let mut responses = 1..;
    let mut respond =
        |part: ReplySender| drop(part.expecting::<u64>().respond(&mut responses, &SystemClock::new()));
    assert_eq!(rest.split_front(0).count(), 0);
    respond(rest.split_front(2));
    assert_eq!((rest.count(), ticket.is_done()), (3, false));
    respond(rest.split_front(9));
    assert_eq!((rest.count(), responses.next()), (0, Some(6)));
    drop(rest);
    assert_eq!(ticket.try_take(), Some(Outcome::Applied(vec![1, 2, 3, 4, 5])));
}

#[test]
fn part_of_what_is_forgotten_may_have_been_applied() {
    let (mut rest, mut ticket) = together(3);
    rest.mark_in_doubt();
    rest.split_front(1).expecting::<u64>().complete(Outcome::Applied(1));
    drop(rest);
    assert_eq!(ticket.try_take(), Some(Outcome::Unknown(UnknownReason::Stopped)));
}
