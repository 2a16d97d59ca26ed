//! Tests that every version of requests, responses, system commands, cluster metadata and the `identity` file
//! can be read; see `raft/server/tests/formats`. These are unit tests because the types are private. Other
//! modules use [`check`] for their own formats.

#[path = "../../tests/formats/files.rs"]
pub(crate) mod files;

use std::fmt::Debug;

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    consensus::{LogIndex, NodeId},
    data_dir::{IdentityFile, Stage, Stored as _},
    group::GroupId,
    log::{CorruptEntries, internals::LogSummary},
    metadata::{
        ClusterMetadata, ForceNewCluster, GroupChange, GroupReply, InitialMember, InitialMembers,
        MemberChange, MemberInfo, MemberReply, MetadataCommand, MetadataReply, NewMember, Nonce, ServerId,
        Skip,
    },
    node::{Consistency, RejectionReason, SizeLimit},
    protocol::{
        self, AdminCommand, AdminRequest, Batch, BootstrapState, GroupRequest, PeerRequest, Read, ReadReply,
        ReadResult, ReplicaSummary, Reply, Request, Response, Rpc as _, Topology, VersionSupport, rpc,
    },
    sessions::{SessionId, SessionRejection, SessionResponse, SystemCommand},
    state::InitialState,
    util::codec::{decode, encode},
};

/// Golden files for each format version, oldest first.
const SYSTEM_COMMANDS: [&str; 1] = ["server-system-commands-1"];
const METADATA_COMMANDS: [&str; 1] = ["server-metadata-commands-1"];
const METADATA_REPLIES: [&str; 1] = ["server-metadata-replies-1"];
const METADATA: [&str; 1] = ["server-metadata-1"];

const GROUP: GroupId = GroupId(300);
const CLOCK_MS: u64 = 1_800_000_000_000;
const NONCES: [Nonce; 3] = [Nonce::Absent, Nonce::Pending, Nonce::Drawn(300)];

fn address(number: u64) -> String {
    format!("10.0.0.{number}:7000")
}

fn member(number: u64) -> InitialMember {
    InitialMember { address: address(number), dir_id: 1000 + number, created_ms: 1_700_000_000_000 }
}

/// Returns the nonce of the clusters that a release creates.
fn nonce_of(release: &str) -> Nonce {
    if release == "e6ab8bdb" { Nonce::Absent } else { Nonce::Drawn(0) }
}

fn initial_members(nonce: Nonce) -> InitialMembers {
    InitialMembers { nonce, ..InitialMembers::new([member(1), member(2)]).unwrap() }
}

fn in_memory() -> InitialState {
    InitialState::InMemory("state".into())
}

fn new_member() -> NewMember {
    NewMember { address: address(4).into(), dir_id: 1004, takes_over: true, is_learner: true }
}

fn member_info(nonce: Nonce) -> MemberInfo {
    MemberInfo {
        node: ServerId(4),
        initial_members: initial_members(nonce),
        addresses: [(ServerId(1), address(1).into()), (ServerId(4), address(4).into())].into(),
        skipped: [300].into(),
        initial_state: Some(in_memory()),
        has_had_peers: true,
    }
}

fn operations() -> Vec<AdminCommand> {
    vec![
        AdminCommand::RemoveServer(ServerId(2)),
        AdminCommand::ReplaceServer { old: ServerId(2), new: ServerId(4) },
        AdminCommand::TransferLeader { group: GROUP, to: ServerId(1) },
        AdminCommand::MoveReplica { group: GROUP, old: ServerId(2), new: ServerId(4) },
        AdminCommand::RemoveGroup(GROUP),
        AdminCommand::BalanceLeaders,
        AdminCommand::Rebuild { group: GROUP, server: ServerId(3), from: ServerId(1) },
        AdminCommand::Skip { group: GROUP, index: 300 },
        AdminCommand::Promote(ServerId(4)),
        AdminCommand::Demote(ServerId(2)),
        AdminCommand::Compact,
    ]
}

fn requests(nonce: Nonce) -> Vec<Request> {
    let mut requests = vec![
        GroupRequest::Propose(Batch(vec!["command".into()])).to(GROUP),
        GroupRequest::Topology.to(GROUP),
        GroupRequest::AwaitLeader.to(GROUP),
        Request::FindGroup { name: "orders".to_owned(), must_exist: true },
    ];
    let of_admins = [
        AdminRequest::ServerStatus,
        AdminRequest::ReplicaStatus(GROUP),
        AdminRequest::Groups { after: GROUP },
        AdminRequest::FindServer(address(1)),
        AdminRequest::Digest(GROUP),
        AdminRequest::Backup,
    ];
    requests.extend(of_admins.map(Request::Admin));
    requests.extend(peer_requests(nonce).into_iter().map(Request::Peer));
    let reads = [
        (Read::Query("command".into()), Consistency::Linearizable),
        (Read::Watch { query: "command".into(), seen: "reply".into() }, Consistency::Lease),
        (Read::State, Consistency::Sequential),
        (Read::State, Consistency::Local),
        (Read::State, Consistency::AtLeast(LogIndex(300))),
    ];
    requests.extend(reads.map(|(read, consistency)| {
        GroupRequest::Read {
            reads: Batch(vec![read]),
            consistency,
            in_background: consistency == Consistency::Local,
        }
        .to(GROUP)
    }));
    requests.extend(operations().into_iter().map(|command| AdminRequest::Execute { id: 7, command }.into()));
    requests.push(PeerRequest::Progress(vec![GROUP]).into());
    requests.push(PeerRequest::StopRemoved(GROUP).into());
    requests.push(PeerRequest::AcceptsOrdered.into());
    requests
}

fn peer_requests(nonce: Nonce) -> Vec<PeerRequest> {
    let mut requests = vec![
        PeerRequest::TransferLeader { group: GROUP, to: NodeId(1) },
        PeerRequest::CanExport(vec![GROUP]),
        PeerRequest::Pause { millis: 300 },
        PeerRequest::Export(vec![GROUP]),
        PeerRequest::Join { new_member: new_member(), clock_ms: CLOCK_MS },
        PeerRequest::Versions(vec![GROUP]),
        PeerRequest::PromiseSkip { group: GROUP, index: 300, round: Some(2) },
        PeerRequest::Announce { server: ServerId(1), address: address(1).into() },
        PeerRequest::Summaries(vec![GROUP]),
        PeerRequest::Entries { group: GROUP, first: 300, last: 301 },
        PeerRequest::State { group: GROUP, at_least: 300, is_chosen: true },
        PeerRequest::Forwarded {
            group: GROUP,
            request: GroupRequest::Propose(Batch(vec!["command".into()])),
        },
    ];
    let states = [
        BootstrapState::Proposed {
            member: member(1),
            addresses: [address(1), address(2)].into(),
            initial_state: in_memory(),
            has_given_up: false,
        },
        BootstrapState::Prepared {
            members: initial_members(nonce),
            initial_state: InitialState::OnDisk(Some(53)),
            has_given_up: true,
        },
        BootstrapState::Created(initial_members(nonce), Some(in_memory())),
        BootstrapState::Joining,
    ];
    requests.extend(states.map(|state| PeerRequest::Bootstrap {
        from: address(1),
        state,
        clock_ms: CLOCK_MS,
    }));
    requests
}

fn metadata_replies() -> Vec<MetadataReply> {
    let of_members = [
        MemberReply::Done,
        MemberReply::Registered { node: ServerId(4) },
        MemberReply::AddressTaken { by: ServerId(4) },
        MemberReply::WasRemoved { node: ServerId(4) },
        MemberReply::NotListed,
        MemberReply::LastVoter,
        MemberReply::VotersChanged,
    ];
    let of_groups = [
        GroupReply::Done,
        GroupReply::Is(GROUP),
        GroupReply::NoGroup,
        GroupReply::NoServer(ServerId(4)),
        GroupReply::NoReplica(ServerId(4)),
        GroupReply::HasReplica(ServerId(4)),
        GroupReply::Full,
    ];
    let mut replies = vec![MetadataReply::Done];
    replies.extend(of_members.map(MetadataReply::Members));
    replies.extend(of_groups.map(MetadataReply::Groups));
    replies
}

/// The responses to a [`GroupRequest`].
fn group_responses() -> Vec<Response> {
    // The session table also stores these in snapshots.
    let replies = [
        Reply::User("reply".into()),
        Reply::Epoch(CLOCK_MS),
        Reply::Skipped,
        Reply::NotEncoded("why".to_owned()),
    ];
    let of_sessions = [
        SessionResponse::Opened(SessionId { index: LogIndex(300), nonce: 9 }),
        SessionResponse::Closed,
        SessionResponse::Done,
        SessionResponse::Rejected(SessionRejection::Expired),
        SessionResponse::Rejected(SessionRejection::Acknowledged),
        SessionResponse::Rejected(SessionRejection::WindowFull),
        SessionResponse::Rejected(SessionRejection::NotUnderstood),
        SessionResponse::Rejected(SessionRejection::ResponseDiscarded),
    ];
    let results = [
        ReadResult::Value("reply".into()),
        ReadResult::Unchanged,
        ReadResult::UnknownQuery,
        ReadResult::Failed("why".to_owned()),
    ];
    let reasons = [
        RejectionReason::NoLeader,
        RejectionReason::NotLeader,
        RejectionReason::TooLarge { size: 300, max: 200, limit: SizeLimit::Message },
        RejectionReason::UnknownCommand,
        RejectionReason::Busy,
        RejectionReason::StorageFull,
        RejectionReason::TransferringLeadership,
        RejectionReason::Overwritten,
        RejectionReason::RejectedByLeader,
        RejectionReason::ReadTimeout,
        RejectionReason::Stopped,
        RejectionReason::VersionPending,
        RejectionReason::StateMachineFailed { index: LogIndex(300) },
    ];
    let mut responses = vec![Response::Topology(Topology {
        members: vec![address(1), address(2)],
        has_synced: true,
        replicas: vec![address(2)],
        leader: Some(address(2)),
        has_replica: false,
        leads: false,
    })];
    responses.extend(replies.map(SessionResponse::Applied).map(|reply| Response::Applied(vec![Some(reply)])));
    responses.extend(of_sessions.map(|response| Response::Applied(vec![Some(response)])));
    responses.push(Response::Partial(vec![None]));
    responses.extend(results.map(|result| Response::Read(ReadReply { results: vec![result], index: 300 })));
    responses.extend(reasons.map(|reason| Response::Rejected { reason, redirect: Some(address(2)) }));
    responses
}

fn responses(nonce: Nonce) -> Vec<Response> {
    let mut responses = vec![
        Response::Unknown,
        Response::Failed("why".to_owned()),
        Response::NotUnderstood,
        Response::NoMember,
        Response::NoGroup,
        Response::Done,
        Response::InProgress("why".to_owned()),
        Response::Group(GROUP),
        Response::Members(vec![address(1), address(4)]),
        Response::NoReplica,
        Response::GroupRemoved,
        Response::Forbidden(crate::tcp::Role::Admin),
        Response::Chunk("chunk".into()),
        Response::Entries(vec!["entry".into()]),
        Response::Removed,
        Response::AddressTaken(ServerId(4)),
        Response::of(&(BootstrapState::Created(initial_members(nonce), Some(in_memory())), CLOCK_MS)),
        Response::of(&member_info(nonce)),
        Response::of(&(ServerId(1), [None, Some(replica_summary())], [ServerId(3)])),
        Response::of(&[VersionSupport { known: 3, needed: 2 }]),
        Response::of(&[None, Some(RejectionReason::StateMachineFailed { index: LogIndex(300) })]),
    ];
    responses.extend(group_responses());
    responses.push(Response::OperationRejected(
        crate::admin::RejectionCause::UnknownGroup,
        "there is no group orders".to_owned(),
    ));
    responses.push(Response::Applied(vec![Some(SessionResponse::Rejected(SessionRejection::OutOfOrder))]));
    responses
}

fn replica_summary() -> ReplicaSummary {
    let corrupt = vec![CorruptEntries { first: 301, last: 302, is_unconfirmed: true }];
    let (replica, terms) = (Some(2), vec![(200, 3), (290, 4)]);
    let log = LogSummary {
        replica,
        commit: 300,
        base: 200,
        last: 302,
        terms,
        snapshot: 250,
        corrupt,
        ..LogSummary::default()
    };
    ReplicaSummary { log, state: 299, leads_in: Some(4) }
}

fn identities(nonce: Nonce) -> Vec<IdentityFile> {
    let member = |log| Stage::Member { info: member_info(nonce), log };
    let stages = [
        Stage::New,
        Stage::Prepared(initial_members(nonce), in_memory()),
        member(None),
        member(Some(7)),
        Stage::Removed,
    ];
    stages
        .map(|stage| IdentityFile {
            dir_id: 1004,
            created_ms: 1_700_000_000_000,
            stage,
            restored_from: [7].into(),
        })
        .into()
}

fn create(name: &str) -> GroupChange {
    GroupChange::Create {
        name: name.to_owned(),
        servers: vec![ServerId(1), ServerId(2)],
        clock_ms: CLOCK_MS,
        state_type: "Shop".to_owned(),
        initial_state: Some(in_memory()),
    }
}

fn report_program(node: u64) -> MemberChange {
    MemberChange::ReportProgram {
        priority: 3,
        node: ServerId(node),
        versions: [("Shop".to_owned(), 2)].into(),
    }
}

fn skip(group: GroupId, generation: u64) -> GroupChange {
    GroupChange::Skip(Skip { group, index: 300, round: 0, generation, left: vec![NodeId(3)] })
}

fn metadata_commands() -> Vec<MetadataCommand> {
    let of_members = [
        MemberChange::Register(new_member()),
        MemberChange::MarkConverged { node: ServerId(4), generation: 0 },
        MemberChange::Decommission {
            node: ServerId(2),
            voters: [1, 2, 3].map(ServerId).into(),
            down: [3].map(ServerId).into(),
        },
        MemberChange::Remove(ServerId(2)),
        MemberChange::CancelJoin(ServerId(4)),
        MemberChange::Replace { old: ServerId(2), new: ServerId(4) },
        MemberChange::Promote { node: ServerId(4), generation: 0 },
        MemberChange::Demote {
            node: ServerId(2),
            generation: 0,
            voters: [1, 2, 3].map(ServerId).into(),
            down: [3].map(ServerId).into(),
        },
        report_program(4),
    ];
    let of_groups = [
        create("orders"),
        GroupChange::Remove(GROUP),
        GroupChange::Replace { group: GROUP, old: ServerId(1), new: ServerId(4) },
        GroupChange::MarkConverged { group: GROUP, generation: 2 },
        skip(GROUP, 2),
        GroupChange::EndSkipRound { group: GROUP, round: 1 },
    ];
    let groups = vec![(GroupId(2), GROUP)];
    let mut commands = vec![MetadataCommand::ForceNewCluster(ForceNewCluster {
        predecessor: 7,
        node: ServerId(4),
        dir_id: 1004,
        clock_ms: CLOCK_MS,
        groups,
    })];
    commands.extend(of_members.map(MetadataCommand::Members));
    commands.extend(of_groups.map(MetadataCommand::Groups));
    commands
}

/// Checks that the values decode from every version's golden files, and that their encoding matches the latest
/// one. Values are identified by their position in the list, so add new ones at the end.
pub(crate) fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(versions: &[&str], values: &[T]) {
    expect_today(versions[versions.len() - 1], values, |value| encode(value).into());
    for version in versions {
        for (number, bytes) in files::read(version) {
            assert_eq!(decode::<T>(&bytes).as_ref(), Ok(example(values, &number)), "{version}: {number}");
        }
    }
}

fn expect_today<T>(name: &str, values: &[T], encode: impl Fn(&T) -> Vec<u8>) {
    let numbers: Vec<_> = (1..=values.len()).map(|number| number.to_string()).collect();
    let today: Vec<_> = numbers.iter().map(String::as_str).zip(values.iter().map(encode)).collect();
    files::expect_today(name, &today);
}

fn example<'a, T>(values: &'a [T], number: &str) -> &'a T {
    &values[number.parse::<usize>().unwrap() - 1]
}

/// Calls `check` with the bytes of each release's examples, and with their values in a cluster of that release.
fn check_releases<T>(name: &str, values: fn(Nonce) -> Vec<T>, check: impl Fn(&[u8], &T)) {
    let releases = files::releases_with(name);
    assert!(releases.len() >= 2, "{name}");
    for release in releases {
        let values = values(nonce_of(release));
        for (number, bytes) in files::examples(&files::path(release, name)) {
            check(&bytes, example(&values, &number));
        }
    }
}

#[test]
fn servers_exchange_the_requests_of_every_version() {
    let name = "server-requests-1";
    expect_today(name, &requests(Nonce::Drawn(0)), |request| encode(request).into());
    check_releases(name, requests, |bytes, request| {
        let body = [&7_u64.to_be_bytes(), bytes].concat();
        assert_eq!(protocol::decode_request(&body), Some((7, Some(request.clone()))));
        assert_eq!(protocol::encode(7, request), body, "{request:?}");
    });
}

#[test]
fn join_of_a_server_with_ordered_commands_keeps_its_encoding() {
    let join = PeerRequest::JoinOrdered { new_member: new_member(), clock_ms: CLOCK_MS };
    expect_today("server-ordered-join-1", &[Request::from(join)], |request| encode(request).into());
}

#[test]
fn servers_and_clients_exchange_the_responses_of_every_version() {
    let name = "server-responses-1";
    expect_today(name, &responses(Nonce::Drawn(0)), |response| encode(response).into());
    check_releases(name, responses, |bytes, response| {
        assert_eq!(decode(bytes).as_ref(), Ok(response));
        assert_eq!(encode(response), bytes, "{response:?}");
    });
}

#[test]
fn nonce_survives_the_reply_to_a_join() {
    for nonce in NONCES {
        assert_eq!(
            rpc::JoinOrdered::decode(Response::of(&member_info(nonce))).ok(),
            Some(member_info(nonce))
        );
    }
}

#[test]
fn identity_files_of_every_version_can_be_read() {
    check_releases("server-identities-1", identities, |bytes, identity| {
        assert_eq!(IdentityFile::decode(bytes).as_ref(), Ok(identity));
    });
    let name = "server-identities-2";
    let values = NONCES.map(identities).concat();
    expect_today(name, &values, IdentityFile::encode);
    for (number, bytes) in files::read(name) {
        assert_eq!(IdentityFile::decode(&bytes).as_ref(), Ok(example(&values, &number)), "{number}");
    }
}

#[test]
fn replicas_understand_system_commands_of_every_version() {
    use SystemCommand::{BeginEpoch, BeginVersion, Digest, Skipped};
    check(&SYSTEM_COMMANDS, &[BeginEpoch(CLOCK_MS), BeginVersion(2), Digest, Skipped]);
    check(&METADATA_COMMANDS, &metadata_commands());
    check(&METADATA_REPLIES, &metadata_replies());
}

#[test]
fn cluster_metadata_of_every_version_can_be_read() {
    let mut cluster = ClusterMetadata::new(&initial_members(Nonce::Drawn(0)));
    cluster.predecessors.insert(7);
    let joins = MemberChange::Register(NewMember::new(address(3), 1003));
    for change in [
        joins,
        MemberChange::MarkConverged { node: ServerId(3), generation: 0 },
        report_program(1),
        report_program(2),
    ] {
        cluster.apply(MetadataCommand::Members(change));
    }
    for change in [
        create("orders"),
        create("payments"),
        GroupChange::Replace { group: GroupId(2), old: ServerId(1), new: ServerId(3) },
        GroupChange::MarkConverged { group: GroupId(2), generation: 4 },
        skip(GroupId(2), 4),
        GroupChange::Replace { group: GroupId(3), old: ServerId(1), new: ServerId(3) },
    ] {
        cluster.apply(MetadataCommand::Groups(change));
    }
    assert_eq!(cluster.groups.group(GroupId(2)).unwrap().skip_round, 1, "the example has a skip");
    check(&METADATA, &[cluster]);
}
