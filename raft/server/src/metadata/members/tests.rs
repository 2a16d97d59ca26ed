//! Tests of the table of members: the ids of servers, and their states.

use super::*;

fn table() -> MemberTable {
    let initial_member = |number: u64| InitialMember {
        address: format!("s{number}:1"),
        dir_id: number,
        created_ms: 50 + number,
    };
    MemberTable::new(&InitialMembers::new((1..=3).map(initial_member)).unwrap())
}

fn register(table: &mut MemberTable, address: &str, dir_id: u64, takes_over: bool) -> MemberReply {
    table.apply(MemberChange::Register(NewMember { takes_over, ..NewMember::new(address, dir_id) }))
}

fn demote(table: &mut MemberTable, node: u64) -> MemberReply {
    let node = ServerId(node);
    let generation = table.members[&node].generation;
    table.apply(MemberChange::Demote { node, generation, voters: table.voters(), down: BTreeSet::new() })
}

fn decommission(table: &mut MemberTable, node: u64) -> MemberReply {
    let node = ServerId(node);
    table.apply(MemberChange::Decommission { node, voters: table.voters(), down: BTreeSet::new() })
}

fn in_state(table: &MemberTable, state: MemberState) -> Vec<u64> {
    table.in_state(state).map(|node| node.0).collect()
}

#[test]
fn a_new_member_gets_a_new_id_and_the_same_one_each_time_it_asks() {
    let mut table = table();
    for _ in 0..2 {
        assert_eq!(register(&mut table, "s4:1", 40, false), MemberReply::Registered { node: ServerId(4) });
    }
    assert_eq!(in_state(&table, MemberState::Joining), [4]);
    table.apply(MemberChange::MarkConverged { node: ServerId(4), generation: 0 });
    assert_eq!(in_state(&table, MemberState::Active), [1, 2, 3, 4]);
    table.apply(MemberChange::Remove(ServerId(4)));
    assert_eq!(register(&mut table, "s4:1", 40, false), MemberReply::WasRemoved { node: ServerId(4) });
    assert_eq!(
        register(&mut table, "s4:1", 41, false),
        MemberReply::Registered { node: ServerId(5) },
        "an id is given once"
    );
}

#[test]
fn a_server_that_has_moved_keeps_its_id_and_removes_no_other_one() {
    let mut table = table();
    assert_eq!(register(&mut table, "s9:1", 2, false), MemberReply::Registered { node: ServerId(2) });
    assert_eq!((table.node_at("s9:1"), table.node_at("s2:1")), (Some(ServerId(2)), None));
    for takes_over in [false, true] {
        assert_eq!(
            register(&mut table, "s3:1", 2, takes_over),
            MemberReply::Registered { node: ServerId(2) }
        );
    }
    assert_eq!(table.get(ServerId(3)).unwrap().address, OptionalAddress::NONE, "it has moved too");
    assert_eq!(table.voters(), [1, 2, 3].map(ServerId).into());
}

#[test]
fn a_late_command_neither_undoes_nor_completes_a_later_change_of_the_role() {
    let mut table = table();
    demote(&mut table, 3);
    table.apply(MemberChange::Promote { node: ServerId(3), generation: 1 });
    demote(&mut table, 3);
    table.apply(MemberChange::Promote { node: ServerId(3), generation: 1 });
    table.apply(MemberChange::MarkConverged { node: ServerId(3), generation: 1 });
    assert_eq!(in_state(&table, MemberState::Changing), [3]);
    table.apply(MemberChange::MarkConverged { node: ServerId(3), generation: 3 });
    assert_eq!(in_state(&table, MemberState::Changing), [0; 0]);
    demote(&mut table, 2);
    assert_eq!(demote(&mut table, 1), MemberReply::LastVoter);
}

#[test]
fn emptied_server_replaces_the_member_at_its_address_only_on_request() {
    let mut table = table();
    assert_eq!(register(&mut table, "s3:1", 30, false), MemberReply::AddressTaken { by: ServerId(3) });
    for _ in 0..2 {
        assert_eq!(register(&mut table, "s3:1", 30, true), MemberReply::Registered { node: ServerId(4) });
    }
    assert_eq!(table.node_at("s3:1"), Some(ServerId(4)), "nobody calls it under its old id");
    assert_eq!(in_state(&table, MemberState::Leaving), [3]);
    // The server's directory is emptied once more, before the server has become a member.
    assert_eq!(register(&mut table, "s3:1", 31, true), MemberReply::Registered { node: ServerId(5) });
    assert_eq!(in_state(&table, MemberState::Leaving), [3, 4]);
    table.apply(MemberChange::Remove(ServerId(3)));
    assert_eq!(table.removed().collect::<Vec<_>>(), [ServerId(3)]);
}

#[test]
fn a_server_that_leaves_is_removed_from_the_membership_before_it_is_forgotten() {
    let mut table = table();
    for _ in 0..2 {
        assert_eq!(decommission(&mut table, 2), MemberReply::Done);
        assert_eq!(in_state(&table, MemberState::Leaving), [2]);
    }
    assert!(table.get(ServerId(2)).is_some(), "its vote may be needed to remove it");
    table.apply(MemberChange::MarkConverged { node: ServerId(2), generation: 0 });
    assert_eq!(in_state(&table, MemberState::Leaving), [2], "a late command does not bring it back");
    table.apply(MemberChange::Remove(ServerId(2)));
    assert_eq!(decommission(&mut table, 2), MemberReply::Done, "who asks again is told that it is done");
}

#[test]
fn a_removal_is_rejected_if_the_voters_have_changed_since_it_was_checked() {
    let mut table = table();
    let late =
        MemberChange::Decommission { node: ServerId(2), voters: table.voters(), down: BTreeSet::new() };
    assert_eq!(decommission(&mut table, 1), MemberReply::Done);
    assert_eq!(table.apply(late), MemberReply::VotersChanged);
    assert_eq!(in_state(&table, MemberState::Leaving), [1]);
}

#[test]
fn the_last_member_cannot_leave() {
    let mut table = table();
    assert_eq!(decommission(&mut table, 9), MemberReply::NotListed);
    decommission(&mut table, 1);
    decommission(&mut table, 2);
    register(&mut table, "s4:1", 40, false);
    assert_eq!(decommission(&mut table, 3), MemberReply::LastVoter);
    assert_eq!(register(&mut table, "s3:1", 30, true), MemberReply::AddressTaken { by: ServerId(3) });
}

#[test]
fn a_join_can_be_cancelled_only_until_it_is_complete() {
    let mut table = table();
    register(&mut table, "s4:1", 40, false);
    register(&mut table, "s5:1", 50, false);
    table.apply(MemberChange::MarkConverged { node: ServerId(4), generation: 0 });
    table.apply(MemberChange::CancelJoin(ServerId(4)));
    table.apply(MemberChange::CancelJoin(ServerId(5)));
    assert_eq!(in_state(&table, MemberState::Leaving), [5]);
}
