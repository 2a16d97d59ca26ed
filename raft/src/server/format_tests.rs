//! Tests that all versions of requests, answers and the file `identity` can be read: see `raft/tests/formats`. They are
//! unit tests because the types are private.

#[path = "../../tests/formats/files.rs"]
mod files;

use std::{collections::BTreeSet, fmt::Debug};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    catalogue::{GroupChange, PlacementTable},
    codec::{decode, encode},
    data_directory::{Record, Stage},
    directory::{MemberChange, NewMember},
    founding::{BootstrapState, InitialMember, InitialMembers},
    protocol::{Admission, GroupRequest, Reason, Request, Response, Servers, SkipVote},
    rejoining::SpareVote,
    successor::Supersede,
    versions::VersionSupport,
};
use crate::{consensus::NodeId, group::GroupId};

/// The files with the encoded values of each version, beginning with the oldest.
const REQUESTS: [&str; 1] = ["server-requests-1"];
const ANSWERS: [&str; 1] = ["server-answers-1"];
const IDENTITIES: [&str; 1] = ["server-identities-1"];
const CHANGES: [&str; 1] = ["server-changes-1"];
const GROUP_CHANGES: [&str; 1] = ["server-group-changes-1"];
const SUCCESSIONS: [&str; 1] = ["server-successions-1"];
const CATALOGUES: [&str; 1] = ["server-catalogues-1"];

fn founder(number: u64) -> InitialMember {
    InitialMember {
        address: format!("10.0.0.{number}:7000"),
        store: 1000 + number,
        created_ms: 1_700_000_000_000,
    }
}

fn founders() -> InitialMembers {
    InitialMembers::new([founder(1), founder(2)]).unwrap()
}

fn new_member() -> NewMember {
    NewMember { address: "10.0.0.4:7000".to_owned(), store: 1004, takes_over: true }
}

fn admission() -> Admission {
    let addresses = [(1, "10.0.0.1:7000".to_owned()), (4, "10.0.0.4:7000".to_owned())].into();
    Admission { node: 4, founders: founders(), addresses }
}

fn positions() -> [BootstrapState; 4] {
    let addresses: BTreeSet<_> = [1, 2].map(|number| founder(number).address).into();
    [
        BootstrapState::Willing { founder: founder(1), addresses },
        BootstrapState::Bound(founders()),
        BootstrapState::Founded(founders()),
        BootstrapState::Joining { store: 1004 },
    ]
}

fn requests() -> Vec<Request> {
    let from = founder(1).address;
    let request =
        |position| Request::BootstrapState { from: from.clone(), position, clock_ms: 1_800_000_000_000 };
    let mut requests: Vec<_> = positions().into_iter().map(request).collect();
    requests.extend([
        Request::Join { new_member: new_member(), clock_ms: 1_800_000_000_000 },
        Request::Invite(admission()),
        Request::Transfer { to: 1 },
        Request::Servers,
        Request::Command("command".into()),
        Request::Look("command".into()),
        Request::State,
        Request::Skip(300),
        Request::FindGroup("orders".to_owned()),
        Request::Led,
    ]);
    let of_group = [
        GroupRequest::Command("command".into()),
        GroupRequest::Look("command".into()),
        GroupRequest::State,
        GroupRequest::Servers,
        GroupRequest::Transfer { to: 1 },
    ];
    requests.extend(of_group.map(|request| request.to(GroupId(300))));
    requests.push(Request::Return { cluster: 7, new_member: new_member(), clock_ms: 1_800_000_000_000 });
    requests
        .extend([Request::Versions(vec![GroupId(300)]), Request::PromiseVersions(vec![(GroupId(300), 2)])]);
    requests.extend([None, Some(GroupId(300))].map(|group| Request::Backup { group }));
    requests.push(Request::Fetch { download: 7, piece: 300 });
    requests.push(Request::Spare(founder(1).address));
    for at_least in [None, Some(300)] {
        let look = GroupRequest::LookAt { command: "command".into(), at_least };
        requests.extend([GroupId::MAIN, GroupId(300)].map(|group| look.clone().to(group)));
    }
    requests
}

fn answers() -> Vec<Response> {
    let responses = [
        Response::Applied("reply".into()),
        Response::Opened { index: 300, nonce: 9 },
        Response::KeptAlive,
        Response::Closed,
        Response::Expired,
        Response::Acknowledged,
        Response::WindowFull,
        Response::NotUnderstood,
        Response::TooManyKeys,
        Response::KeyTooLong,
    ];
    let reasons = [
        Reason::NoLeader,
        Reason::NotLeader,
        Reason::TooLarge { size: 300, max: 200 },
        Reason::UnknownCommand,
        Reason::Busy,
        Reason::StorageFull,
        Reason::TransferringLeadership,
        Reason::Overwritten,
        Reason::RefusedByLeader,
        Reason::ReadTimeout,
        Reason::Stopped,
    ];
    let (address, leader) = (founder(1).address, Some(founder(2).address));
    let mut answers = vec![
        Response::BootstrapState {
            position: BootstrapState::Joining { store: 1004 },
            clock_ms: 1_800_000_000_000,
        },
        Response::Admitted(admission()),
        Response::Done,
        Response::Servers(Servers { addresses: vec![address], leader: leader.clone() }),
        Response::Seen(Some("reply".into())),
        Response::Seen(None),
        Response::State("state".into()),
        Response::Unknown,
        Response::Impossible("why".to_owned()),
        Response::Removed,
        Response::NoMember,
        Response::NotUnderstood,
    ];
    answers.extend(responses.map(Response::Applied));
    answers.extend(reasons.map(|reason| Response::Refused { reason, leader: leader.clone() }));
    answers.extend([SkipVote::Skips, SkipVote::WasNotTold, SkipVote::HasApplied].map(Response::Skip));
    answers.extend([
        Response::Group(GroupId(300)),
        Response::Led(vec![(GroupId(300), 1000)]),
        Response::NoGroup,
        Response::GroupRemoved,
        Response::Versions(vec![VersionSupport { known: 3, needed: 2 }]),
        Response::Refused { reason: Reason::VersionPending, leader },
        Response::Download(7),
        Response::Piece { bytes: "piece".into(), is_last: true },
        Response::SpareVote(SpareVote {
            spared: vec![GroupId(300)],
            held: Some(vec![GroupId(300), GroupId::MAIN]),
        }),
        Response::Applied(Response::Done),
        Response::SeenAt { reply: Some("reply".into()), index: 300 },
        Response::SeenAt { reply: None, index: 300 },
    ]);
    answers
}

fn identities() -> Vec<Record> {
    let member = |log| Stage::Member { admission: admission(), log };
    let stages = [Stage::New, Stage::Bound(founders()), member(None), member(Some(7)), Stage::Removed];
    stages.map(|stage| Record { store: 1004, created_ms: 1_700_000_000_000, stage }).into()
}

/// The commands for the directory of servers. They are stored in the log.
fn changes() -> Vec<Change> {
    vec![
        MemberChange::Register(new_member()),
        MemberChange::Admit(4),
        MemberChange::Dismiss(2),
        MemberChange::Forget(2),
        MemberChange::BeginEpoch(1_800_000_000_000),
    ]
}

/// The commands for the placement table of groups. They are stored in the log.
fn group_changes() -> Vec<GroupChange> {
    vec![
        GroupChange::Create { name: "orders".to_owned(), servers: vec![1, 2], clock_ms: 1_800_000_000_000 },
        GroupChange::Remove(GroupId(300)),
        GroupChange::Replace { group: GroupId(300), old: 1, new: 4 },
        GroupChange::Settle { group: GroupId(300), members: vec![NodeId(2), NodeId(4)] },
    ]
}

/// Checks that the values can be read from the files of all versions, and that they are written as in the latest
/// version. Values are identified by their position in the list, so add new ones at the end.
fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(versions: &[&str], values: &[T]) {
    let names: Vec<_> = (1..=values.len()).map(|number| number.to_string()).collect();
    let bytes = values.iter().map(|value| encode(value).unwrap().to_vec());
    let today: Vec<_> = names.iter().map(String::as_str).zip(bytes).collect();
    files::expect_today(versions[versions.len() - 1], &today);
    for version in versions {
        let known = files::read(version);
        assert!(!known.is_empty(), "{version}");
        for (name, bytes) in known {
            let place = names.iter().position(|known| *known == name).unwrap();
            assert_eq!(decode::<T>(&bytes).as_ref(), Ok(&values[place]), "{version}: {name}");
        }
    }
}

#[test]
fn servers_understand_requests_of_every_version() {
    check(&REQUESTS, &requests());
}

#[test]
fn servers_and_clients_understand_answers_of_every_version() {
    check(&ANSWERS, &answers());
}

#[test]
fn a_server_knows_itself_from_an_identity_of_every_version() {
    check(&IDENTITIES, &identities());
}

#[test]
fn the_directory_understands_changes_of_every_version() {
    check(&CHANGES, &changes());
}

#[test]
fn the_catalogue_of_groups_understands_changes_of_every_version() {
    check(&GROUP_CHANGES, &group_changes());
}

#[test]
fn a_successor_begins_with_a_command_of_every_version() {
    let groups = vec![(GroupId(1), GroupId(300))];
    let succession = Supersede { predecessor: 7, node: 4, store: 1004, clock_ms: 1_800_000_000_000, groups };
    check(&SUCCESSIONS, &[succession]);
}

#[test]
fn a_catalogue_comes_back_from_snapshots_of_every_version() {
    let (mut catalogue, servers) = (PlacementTable::default(), BTreeSet::from([1, 2, 4]));
    let create =
        |name: &str| GroupChange::Create { name: name.to_owned(), servers: vec![1, 2], clock_ms: 1_000 };
    for change in [
        create("orders"),
        create("payments"),
        GroupChange::Replace { group: GroupId(1), old: 1, new: 4 },
        GroupChange::Settle { group: GroupId(1), members: vec![NodeId(2), NodeId(4)] },
        GroupChange::Replace { group: GroupId(2), old: 1, new: 4 },
    ] {
        catalogue.change(change, &servers);
    }
    check(&CATALOGUES, &[catalogue]);
}
