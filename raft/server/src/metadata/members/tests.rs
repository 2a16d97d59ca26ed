//! Tests for the member table: server IDs and membership states.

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
fn registration_is_idempotent_and_never_reuses_ids() {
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
        "IDs are never reused"
    );
}

#[test]
fn address_change_keeps_id_and_removes_no_server() {
    let mut table = table();
    assert_eq!(register(&mut table, "s9:1", 2, false), MemberReply::Registered { node: ServerId(2) });
    assert_eq!((table.node_at("s9:1"), table.node_at("s2:1")), (Some(ServerId(2)), None));
    for takes_over in [false, true] {
        assert_eq!(
            register(&mut table, "s3:1", 2, takes_over),
            MemberReply::Registered { node: ServerId(2) }
        );
    }
    assert_eq!(table.get(ServerId(3)).unwrap().address, OptionalAddress::NONE, "n3 must have moved too");
    assert_eq!(table.voters(), [1, 2, 3].map(ServerId).into());
}

#[test]
fn stale_command_does_not_affect_later_role_change() {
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
    assert_eq!(table.node_at("s3:1"), Some(ServerId(4)), "the address maps to the new ID");
    assert_eq!(in_state(&table, MemberState::Leaving), [3]);
    // The directory is wiped again before the server's join completes.
    assert_eq!(register(&mut table, "s3:1", 31, true), MemberReply::Registered { node: ServerId(5) });
    assert_eq!(in_state(&table, MemberState::Leaving), [3, 4]);
    table.apply(MemberChange::Remove(ServerId(3)));
    assert_eq!(table.removed().collect::<Vec<_>>(), [ServerId(3)]);
}

#[test]
fn leaving_server_stays_listed_until_removed() {
    let mut table = table();
    for _ in 0..2 {
        assert_eq!(decommission(&mut table, 2), MemberReply::Done);
        assert_eq!(in_state(&table, MemberState::Leaving), [2]);
    }
    assert!(table.get(ServerId(2)).is_some(), "its vote may be needed to remove it");
    table.apply(MemberChange::MarkConverged { node: ServerId(2), generation: 0 });
    assert_eq!(in_state(&table, MemberState::Leaving), [2], "a late command does not bring it back");
    table.apply(MemberChange::Remove(ServerId(2)));
    assert_eq!(decommission(&mut table, 2), MemberReply::Done, "a retried removal succeeds");
}

#[test]
fn removal_is_rejected_if_voters_changed() {
    let mut table = table();
    let late =
        MemberChange::Decommission { node: ServerId(2), voters: table.voters(), down: BTreeSet::new() };
    assert_eq!(decommission(&mut table, 1), MemberReply::Done);
    assert_eq!(table.apply(late), MemberReply::VotersChanged);
    assert_eq!(in_state(&table, MemberState::Leaving), [1]);
}

#[test]
fn last_voter_cannot_leave() {
    let mut table = table();
    assert_eq!(decommission(&mut table, 9), MemberReply::NotListed);
    decommission(&mut table, 1);
    decommission(&mut table, 2);
    register(&mut table, "s4:1", 40, false);
    assert_eq!(decommission(&mut table, 3), MemberReply::LastVoter);
    assert_eq!(register(&mut table, "s3:1", 30, true), MemberReply::AddressTaken { by: ServerId(3) });
}

#[test]
fn completed_join_cannot_be_canceled() {
    let mut table = table();
    register(&mut table, "s4:1", 40, false);
    register(&mut table, "s5:1", 50, false);
    table.apply(MemberChange::MarkConverged { node: ServerId(4), generation: 0 });
    table.apply(MemberChange::CancelJoin(ServerId(4)));
    table.apply(MemberChange::CancelJoin(ServerId(5)));
    assert_eq!(in_state(&table, MemberState::Leaving), [5]);
}
