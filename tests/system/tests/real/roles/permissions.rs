//! Sends every request with every role, encoded by hand as specified in `docs/wire-format.md`.

use bytes::Bytes;
use quorate::{
    admin::{Admin, AdminError, RejectionCause},
    client::CallError,
    consensus::LogIndex,
    internals::sessions::{SessionCommand, SessionId},
};

use super::*;

const CLIENT: Option<Role> = Some(Role::Client);
const ADMIN: Option<Role> = Some(Role::Admin);
const SERVER: Option<Role> = Some(Role::Server);
const NOBODY: Option<Role> = None;

/// The variants of an enum in their order, each with the weakest role that may send it.
type Variants = &'static [(&'static str, Option<Role>)];

const REQUESTS: Variants = &[
    // With zeros, this and `forwarded` contain a proposal that is not a command.
    ("group", NOBODY),
    ("find group", CLIENT),
    ("admin", ADMIN),
    ("peer", SERVER),
];

const ADMIN_REQUESTS: Variants = &[
    ("server status", ADMIN),
    ("replica status", ADMIN),
    ("groups", ADMIN),
    ("find server", ADMIN),
    ("digest", ADMIN),
    ("backup", ADMIN),
    ("execute", ADMIN),
];

const PEER_REQUESTS: Variants = &[
    ("bootstrap", SERVER),
    ("join", SERVER),
    ("announce", SERVER),
    ("versions", SERVER),
    ("forwarded", NOBODY),
    ("transfer leader", SERVER),
    ("promise skip", SERVER),
    ("can export", SERVER),
    ("pause", SERVER),
    ("export", SERVER),
    ("summaries", SERVER),
    ("entries", SERVER),
    ("state", SERVER),
    ("progress", SERVER),
    ("stop removed", SERVER),
    ("accepts ordered", SERVER),
    ("join ordered", SERVER),
];

/// The peer requests that only keep their places. They are forbidden like the others, but a server is not understood.
const RETIRED: [&str; 2] = ["join", "accepts ordered"];

const GROUP_REQUESTS: Variants = &[
    ("propose", NOBODY),
    ("read, with an empty batch", NOBODY),
    ("topology", CLIENT),
    ("await leader", CLIENT),
];

const READS: Variants = &[("query", CLIENT), ("watch", CLIENT), ("state", CLIENT)];

const OPERATIONS: Variants = &[
    ("remove server", ADMIN),
    ("replace server", ADMIN),
    ("transfer leader", ADMIN),
    ("move replica", ADMIN),
    ("remove group", ADMIN),
    ("balance leaders", ADMIN),
    ("rebuild", ADMIN),
    ("skip", ADMIN),
    ("promote", ADMIN),
    ("demote", ADMIN),
    ("compact", ADMIN),
];

const SESSION_COMMANDS: Variants =
    &[("plain", CLIENT), ("open", CLIENT), ("apply", CLIENT), ("close", CLIENT), ("advance time", SERVER)];

const SYSTEM_COMMANDS: Variants =
    &[("begin epoch", ADMIN), ("begin version", NOBODY), ("digest", NOBODY), ("skipped", NOBODY)];

/// The first bytes of the two requests that contain a request to a group.
const GROUP: &[u8] = &[1, 0];
const FORWARDED: &[u8] = &[1, 3, 4];

/// Returns a request that proposes `command` to the main group.
fn propose(request: &[u8], command: &[u8]) -> Vec<u8> {
    [request, &[1, 0, 1, command.len().try_into().unwrap()], command].concat()
}

/// Returns the commands of sessions that can carry `command`.
fn carriers(command: Bytes) -> [SessionCommand; 2] {
    let session = SessionId { index: LogIndex(1), nonce: 1 };
    [
        SessionCommand::Plain(command.clone()),
        SessionCommand::Apply { session, sequence: 1, first_outstanding: 1, is_ordered: true, command },
    ]
}

/// A connection with a role.
struct Caller(RawClient, Role);

impl Caller {
    /// Sends each variant of an enum, which `request` puts into a request. `at_least` is the role that this request needs.
    ///
    /// Zeros are a valid encoding of all fields, so each variant is tried with every number of them. The number after the
    /// last variant must not be understood, or else the list is incomplete.
    fn try_all(&mut self, variants: Variants, at_least: Role, request: impl Fn(&[u8]) -> Vec<u8>) {
        let Self(connection, role) = self;
        for (number, (name, needs)) in (0..).zip(variants.iter().chain(&[("a new variant", NOBODY)])) {
            let variant = |zeros| [vec![number], vec![0; zeros]].concat();
            (0..12).for_each(|zeros| connection.send(0, &request(&variant(zeros))).unwrap());
            // A download has chunks before its last response.
            let is_chunk = |verdict: &Verdict| matches!(verdict, Verdict::Served(response) if response.starts_with("Chunk"));
            let verdicts = std::iter::repeat_with(|| connection.receive().unwrap().1)
                .filter(|it| !is_chunk(it))
                .take(12);
            let verdicts: Vec<_> = verdicts.filter(|verdict| *verdict != Verdict::NotUnderstood).collect();
            let is_right = |verdict: &Verdict| match needs.map(|needs| needs.max(at_least)) {
                Some(needs) if *role < needs => *verdict == Verdict::Forbidden(needs),
                _ => matches!(verdict, Verdict::Served(_)),
            };
            let is_unknown = needs.is_none() || (RETIRED.contains(name) && *role == Role::Server);
            assert!(
                verdicts.is_empty() == is_unknown && verdicts.iter().all(is_right),
                "{name} ({:?}) from {role:?}: {verdicts:?}",
                request(&variant(0))
            );
        }
    }

    fn try_every_request(&mut self) {
        self.try_all(REQUESTS, Role::Client, |request| [&[1], request].concat());
        self.try_all(OPERATIONS, Role::Client, |operation| [&[1, 2, 6, 0], operation].concat());
        self.try_all(ADMIN_REQUESTS, Role::Client, |request| [&[1, 2], request].concat());
        self.try_all(PEER_REQUESTS, Role::Client, |request| [&[1, 3], request].concat());
        for (outer, at_least) in [(GROUP, Role::Client), (FORWARDED, Role::Server)] {
            self.try_all(GROUP_REQUESTS, at_least, |request| [outer, &[1], request].concat());
            self.try_all(READS, at_least, |read| [outer, &[1, 1, 1], read].concat());
            self.try_all(SESSION_COMMANDS, at_least, |command| {
                propose(outer, &[&[0x30 + command[0]][..], &[0; 16], &command[1..]].concat())
            });
            for carrier in 0..2 {
                self.try_all(SYSTEM_COMMANDS, at_least, |command| {
                    propose(outer, &carriers([&[0xd1, 1], command].concat().into())[carrier].encode())
                });
            }
        }
    }
}

/// Authentication alone must not allow every request. A client must not be able to remove servers, or to have its bytes
/// read as an internal command.
#[test]
fn every_request_enforces_its_role() {
    with_each_protection(|credential| {
        let (data, [address]) = (tempfile::tempdir().unwrap(), real_addresses());
        let _server = start(server(data.path(), &address, credential(Role::Server)));
        for role in Role::ALL {
            Caller(connect(&address, credential(role)).unwrap(), role).try_every_request();
        }
    });
}

/// Without protection every caller is a server, but no server sends this command to another.
#[test]
fn remote_restore_command_is_rejected() {
    let (data, [address]) = (tempfile::tempdir().unwrap(), real_addresses());
    let server = start(server(data.path(), &address, TcpOptions::default()));
    let orders = server.group("orders").start(Words::default()).unwrap().with_timeout(REAL_TIMEOUT);
    let mut connection = connect(&address, TcpOptions::default()).unwrap();
    let mut force_new_cluster =
        propose(GROUP, &SessionCommand::Plain([1, 2, 7, 9, 1, 1, 0][..].into()).encode());
    // This is the group of the metadata.
    force_new_cluster[2] = 0;
    connection.send(0, &force_new_cluster).unwrap();
    assert_eq!(connection.receive().unwrap().1, Verdict::NotUnderstood);
    assert_eq!((orders.call(add("a")).unwrap(), server.groups().len()), (1, 1));
}

/// The server with the replica sees the role of the server that forwards, so the first server has to refuse.
#[test]
fn forwarding_does_not_escalate_privileges() {
    let (data, addresses) = (tempfile::tempdir().unwrap(), real_addresses::<2>());
    let builder = |address: &String| {
        server(&data.path().join(directory_name(address)), address, derived(&secret(), Role::Server))
            .cluster(&addresses)
    };
    let servers = support::start(addresses.each_ref().map(builder)).map(Result::unwrap);
    let orders = servers[0].group("orders").on([&addresses[0]]).start(Words::default()).unwrap();
    orders.with_timeout(REAL_TIMEOUT).call(add("a")).unwrap();
    wait_until("the other server knows the group", || !servers[1].groups().is_empty());
    let mut begin_epoch = propose(GROUP, &SessionCommand::Plain([0xd1, 1, 0, 0][..].into()).encode());
    begin_epoch[2] = orders.group_id().unwrap().0.try_into().unwrap();
    let send = |role| {
        let mut connection = connect(&addresses[1], derived(&secret(), role)).unwrap();
        connection.send(0, &begin_epoch).unwrap();
        connection.receive().unwrap().1
    };
    wait_until(
        "it forwards",
        || matches!(send(Role::Admin), Verdict::Served(response) if response.contains("Epoch")),
    );
    assert_eq!(send(Role::Client), Verdict::Forbidden(Role::Admin));
}

#[test]
fn forbidden_requests_are_all_counted_and_rarely_logged() {
    let (data, [address], log) = (tempfile::tempdir().unwrap(), real_addresses(), Log::default());
    let server = start(server(data.path(), &address, derived(&secret(), Role::Server)).logger(log.logger()));
    let mut connection = connect(&address, derived(&secret(), Role::Client)).unwrap();
    // This asks for a report.
    (0..100).for_each(|id| connection.send(id, &[1, 2, 0]).unwrap());
    (0..100).for_each(|_| assert_eq!(connection.receive().unwrap().1, Verdict::Forbidden(Role::Admin)));
    assert!((1..5).contains(&log.count("has the role `client` and needs `admin`")), "{:?}", log.lines());
    assert!(log.count("rejected a request from 127.") > 0, "{:?}", log.lines());
    let metrics = server.metrics().render();
    let counter = metrics.lines().find(|line| line.starts_with("quorate_client_requests_forbidden_total"));
    assert!(counter.unwrap().ends_with(" 100"), "{counter:?}");
    assert!(metrics.contains("event=\"request_forbidden\"} 100"), "{metrics}");

    // A one-off event must not be reported as a condition.
    let status = server
        .admin()
        .with_timeout(REAL_TIMEOUT)
        .wait_until(|status| status.health.problems.is_empty())
        .unwrap();
    let own = status.servers.values().next().unwrap();
    assert!(
        own.conditions.is_empty() && own.events.iter().any(|event| event.text.contains("needs `admin`")),
        "{own:?}"
    );
}

/// Without a timeout, a caller that tried again would never return.
#[test]
fn forbidden_request_fails_fast_with_required_role() {
    with_each_protection(|credential| {
        let (data, [address]) = (tempfile::tempdir().unwrap(), real_addresses());
        let _server = start(server(data.path(), &address, credential(Role::Server)));
        let client = with(Client::<Words>::builder([&address]), credential(Role::Client)).build();
        assert_eq!(client.call(add("a")).unwrap(), 1);
        let forbidden = CallError::Forbidden { needs: Role::Admin };
        let error = client.with_timeout(std::time::Duration::MAX).begin_epoch(0).unwrap_err();
        assert_eq!(error, forbidden);
        assert!(
            error.to_string().contains("needs the role `admin`; connect with an admin's secret"),
            "{error}"
        );
        assert_eq!(client.call(add("a")).unwrap(), 2, "its session goes on");

        let admin = with(Admin::builder([&address]), credential(Role::Client)).build();
        let errors = [
            admin.status().err(),
            admin.groups().err(),
            admin.verify().err(),
            admin.remove("n1").wait(REAL_TIMEOUT).err(),
            admin.balance_leaders().wait(REAL_TIMEOUT).err(),
            admin.backup(data.path().join("backup")).wait(REAL_TIMEOUT).err(),
            client.admin().group("main").transfer("n1").wait(REAL_TIMEOUT).err(),
        ];
        assert_eq!(
            errors[..],
            vec![
                Some(AdminError::Rejected {
                    cause: RejectionCause::Forbidden,
                    message: forbidden.to_string()
                });
                7
            ]
        );

        let admin = with(Admin::builder([&address]), credential(Role::Admin)).build();
        assert!(admin.status().unwrap().servers.len() == 1 && !admin.verify().unwrap()[0].differs());
        admin.backup(data.path().join("backup")).wait(REAL_TIMEOUT).unwrap();
    });
}
