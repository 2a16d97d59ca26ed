//! Tests that each layout of version 1 is told from the other. `server/format_tests.rs` checks the golden records.

use proptest::{collection, option, prelude::*};

use super::*;
use crate::{data_dir::MetaFile, env::file_system, server::format_tests::files};

fn golden(release: &str, name: &str) -> MetaFile {
    MetaFile::new(file_system(), files::path(release, name))
}

fn nonce_of(file: &MetaFile) -> Nonce {
    let identity: IdentityFile = file.read().unwrap().unwrap();
    let Stage::Member { info, .. } = identity.stage else { panic!("{identity:?}") };
    info.initial_members.nonce
}

#[test]
fn server_without_address_parses_as_both_layouts_and_has_no_nonce() {
    let name = "lone-server/1/identity";
    let file = std::fs::read(files::path("e6ab8bdb", name)).unwrap();
    let length = u32::from_le_bytes(file[4..8].try_into().unwrap()) as usize;
    assert!(
        codec::decode::<Record<Option<u64>>>(&file[8..][..length]).is_ok(),
        "the sample is not ambiguous"
    );
    assert_eq!(nonce_of(&golden("e6ab8bdb", name)), Nonce::Absent);
    assert_eq!(nonce_of(&golden("d126a2c7", name)), Nonce::Drawn(0));
}

#[test]
fn restored_directory_draws_a_nonce_only_if_its_release_would_have() {
    let name = "restored-cluster/identity-before-first-start";
    assert_eq!(nonce_of(&golden("e6ab8bdb", name)), Nonce::Absent);
    assert_eq!(nonce_of(&golden("d126a2c7", name)), Nonce::Pending);
}

/// Favors the small numbers that also pass for lengths and tags.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0..4_u64, any::<u64>()]
}

fn initial_state() -> impl Strategy<Value = InitialState> {
    // An application value has a format byte and at least one more.
    let value = collection::vec(prop_oneof![0..3_u8, any::<u8>()], 1..12);
    prop_oneof![
        value.prop_map(|value| InitialState::InMemory([&[2], &value[..]].concat().into())),
        option::of(number()).prop_map(InitialState::OnDisk),
    ]
}

/// Checks that a record of version 1 decodes to itself, and again after it is rewritten.
fn check<N: Serialize + Into<Nonce>>(stage: StageRecord<N>, restored_from: BTreeSet<u64>) {
    let record = Record { dir_id: 7, created_ms: 1_800_000_000_000, stage, restored_from };
    let bytes = codec::encode(&record);
    let identity = IdentityFile::from(record);
    assert_eq!(IdentityFile::decode(&bytes).as_ref(), Ok(&identity));
    assert_eq!(IdentityFile::decode(&identity.encode()), Ok(identity));
}

fn members<N>(first_node: ServerId, address: &str, nonce: N) -> MembersRecord<N> {
    let member = InitialMember { address: address.to_owned(), dir_id: 7, created_ms: 1_800_000_000_000 };
    MembersRecord { first_node, members: vec![member], nonce }
}

proptest! {
    #[test]
    fn prepared_server_keeps_its_layout(address in "(a:1)?", state in initial_state()) {
        check(StageRecord::Prepared(members(ServerId(1), &address, ()), state.clone()), BTreeSet::new());
        check(StageRecord::Prepared(members(ServerId(1), &address, Some(0)), state), BTreeSet::new());
    }

    #[test]
    fn member_keeps_its_layout(
        (node, peers) in (1..4_u64, 0..2_u64),
        address in "(a:1)?",
        nonce in option::of(prop_oneof![Just(0), 1_000..u64::MAX]),
        [skipped, restored_from] in [(); 2].map(|()| collection::btree_set(number(), 0..2)),
        initial_state in option::of(initial_state()),
        has_had_peers: bool,
        log in option::of(number()),
    ) {
        let addresses: BTreeMap<_, _> = (node..=node + peers).map(|id| (ServerId(id), address.as_str().into())).collect();
        let node = ServerId(node);
        let without_nonce = StageRecord::Member {
            node,
            members: members(node, &address, ()),
            addresses: addresses.clone(),
            skipped: skipped.clone(),
            initial_state: initial_state.clone(),
            has_had_peers,
            log,
        };
        check(without_nonce, restored_from.clone());
        let members = members(node, &address, nonce);
        check(StageRecord::Member { node, members, addresses, skipped, initial_state, has_had_peers, log }, restored_from);
    }
}
