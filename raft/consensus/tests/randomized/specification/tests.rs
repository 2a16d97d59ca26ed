//! Tests the specification against the paper's figures.

use bytes::Bytes;
use quorate_consensus::{ChangeStep, ConfChange, Entry, Transition};

use super::{membership::changed, *};

fn server(id: u64, voters: u64, terms: &[u64]) -> Server {
    let terms: Vec<_> = terms.iter().map(|term| Term(*term)).collect();
    let hard_state = HardState { term: terms.last().copied().unwrap_or_default(), ..HardState::default() };
    let initial_members = Membership::of_voters((1..=voters).map(NodeId));
    Server::restart(NodeId(id), hard_state, Log::recovered(EntryId::ZERO, terms), initial_members)
}

/// An append with entries of these terms, after `previous`.
fn append(server: &mut Server, previous: EntryId, terms: &[u64], commit: u64) -> Reply {
    let ids = (1..).zip(terms).map(|(n, term)| EntryId { term: Term(*term), ..previous.nth(n) });
    let entries: Vec<_> = ids.map(|id| Entry::command(id, Bytes::new())).collect();
    server.handle_append(NodeId(1), previous, &Entries::try_from(entries).unwrap(), LogIndex(commit));
    server.replies.pop().unwrap().2
}

#[test]
fn vote_is_granted_to_one_up_to_date_candidate() {
    let mut voter = server(1, 3, &[1, 1, 2]);
    assert!(!voter.handle_vote_request(NodeId(2), EntryId::new(1, 9)), "§5.4.1: the last term decides");
    assert!(!voter.handle_vote_request(NodeId(2), EntryId::new(2, 2)), "and then the length");
    assert!(voter.handle_vote_request(NodeId(2), EntryId::new(2, 3)));
    voter.voted_for = Some(NodeId(2));
    assert!(!voter.handle_vote_request(NodeId(3), EntryId::new(9, 9)), "§5.2: one vote in a term");
}

#[test]
fn figure_7_follower_removes_only_conflicting_entries() {
    let leader = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6];
    let mut follower = server(2, 3, &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3]);
    let rejection = append(&mut follower, EntryId::new(6, 10), &[], 0);
    assert_eq!(rejection, Reply::Rejected { rejected: LogIndex(10), hint: EntryId::new(3, 10) });
    assert_eq!(
        append(&mut follower, EntryId::new(1, 3), &leader[3..], 5),
        Reply::Accepted { matched: LogIndex(10) }
    );
    assert_eq!((follower.log.last(), follower.commit_index), (EntryId::new(6, 10), LogIndex(5)));
    // A delayed append that ends before the end of the log.
    assert_eq!(append(&mut follower, EntryId::new(4, 5), &[5], 0), Reply::Accepted { matched: LogIndex(6) });
    assert_eq!(follower.log.last(), EntryId::new(6, 10));
}

#[test]
fn figure_8_only_current_term_entries_are_committed_by_counting() {
    let mut leader = server(1, 5, &[1, 2]);
    leader.current_term = Term(4);
    leader.state = State::Leader;
    leader.match_index = [(NodeId(2), LogIndex(2)), (NodeId(3), LogIndex(2))].into();
    leader.advance_commit_index();
    assert_eq!(leader.commit_index, LogIndex::ZERO, "(c): a majority holds entry 2, of term 2");
    leader.client_request();
    leader.log.begin_write(1);
    leader.log.finish_writes(1);
    leader.match_index = [(NodeId(2), LogIndex(3)), (NodeId(3), LogIndex(3))].into();
    leader.advance_commit_index();
    assert_eq!(leader.commit_index, LogIndex(3), "(e)");
}

#[test]
fn joint_configuration_needs_both_majorities_and_can_be_left() {
    let config = Membership::of_voters([1, 2, 3].map(NodeId));
    let steps = [ChangeStep::AddVoter(NodeId(4)), ChangeStep::AddLearner(NodeId(1))];
    let joint = changed(&config, &ConfChange::of(steps, Transition::Auto));
    assert!(!is_quorum(&joint, |node| [2, 4].contains(&node.0)), "of the old voters, only one agrees");
    assert!(is_quorum(&joint, |node| [1, 2, 4].contains(&node.0)));
    let left = changed(&joint, &ConfChange::leave_joint());
    assert_eq!(left.to_string(), "voters=[n2 n3 n4] learners=[n1]");
}
