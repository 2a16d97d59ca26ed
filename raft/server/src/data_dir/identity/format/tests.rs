//! Tests that the two layouts of version 1 are distinguished. `server/format_tests.rs` checks the golden records.

use std::{fs, net::TcpListener, thread, time::Duration};

use blake2::{Blake2s256, Digest as _};
use proptest::{collection, option, prelude::*};

use super::*;
use crate::{
    Server,
    data_dir::{MetaFile, meta_file},
    env::file_system,
    logging,
    server::format_tests::files,
    state,
};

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
    let file = fs::read(files::path("e6ab8bdb", name)).unwrap();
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

/// The servers have promised each other a cluster, whose ID one of them may already have told a client.
#[test]
fn servers_prepared_without_a_nonce_create_that_cluster() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let mut addresses = listeners.map(|listener| listener.local_addr().unwrap().to_string());
    addresses.sort();
    let created_ms = 1_700_000_000_000;
    let members = [1, 2].map(|dir_id| InitialMember {
        address: addresses[dir_id - 1].clone(),
        dir_id: dir_id as u64,
        created_ms,
    });
    let record = || MembersRecord { first_node: ServerId(1), members: members.to_vec(), nonce: () };
    let start = |member: &InitialMember| {
        let directory = tempfile::tempdir().unwrap();
        let stage = StageRecord::Prepared(record(), InitialState::InMemory(state::encode(&()).unwrap()));
        let identity = Record { dir_id: member.dir_id, created_ms, stage, restored_from: BTreeSet::new() };
        fs::write(directory.path().join("identity"), meta_file::contents(&codec::encode(&identity))).unwrap();
        let builder = Server::builder(directory.path()).listen(&member.address).cluster(&addresses);
        let builder =
            builder.configure(|config| config.disk.segment_bytes = 1 << 20).logger(logging::discard());
        (builder.timeout(Duration::from_secs(60)).start(()).unwrap(), directory)
    };
    let servers = thread::scope(|scope| {
        let threads = members.each_ref().map(|member| scope.spawn(|| start(member)));
        threads.map(|thread| thread.join().unwrap())
    });
    let hash = Blake2s256::digest(codec::encode(&record()));
    for (server, _) in &servers {
        assert_eq!(server.cluster_id().to_be_bytes(), hash[..8]);
    }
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
