//! Fuzzes a real server's port, authenticated with a client secret.

use std::time::{Duration, Instant};

use quorate::{
    Client, Replicated, Server,
    internals::{RawClient, Verdict},
    tcp::{Role, Secret, TcpOptions},
};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use tempfile::TempDir;

use super::choices::Choices;

/// How long a check waits for something that must happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

/// The id of the last request of each input.
const LAST: u64 = 1;

/// The responses that a client may get.
const RESPONSES: [&str; 9] =
    ["Applied", "Read", "Topology", "Group", "NoGroup", "NoReplica", "Rejected", "Unknown", "Failed"];

/// A state machine that records the log time and epoch. Its commands do nothing.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Recorder {
    time: Duration,
    epoch: u64,
}

/// A recursive command. Its fields are buffered, omitted, or decoded by a function that swallows errors.
#[derive(Serialize, Deserialize)]
struct Command {
    #[serde(default, deserialize_with = "or_none")]
    n: Option<Vec<Self>>,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    v: Value,
}

fn or_none<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Command>>, D::Error> {
    Ok(Option::deserialize(deserializer).unwrap_or_default())
}

impl Replicated for Recorder {
    type Command = Option<Command>;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _command: Option<Command>) {}

    fn advance_time(&mut self, passed: Duration) {
        self.time = self.time.saturating_add(passed);
    }

    fn begin_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    fn query(&self, (): ()) {}
}

/// A server with a named group, and an honest client. All inputs share them, because a server takes long to start.
pub struct Port {
    bystander: Client<Recorder>,
    server: Server<Recorder>,
    address: String,
    credential: TcpOptions,
    started: Instant,
    /// A description of the server state that clients must not be able to change.
    protected: String,
    _directory: TempDir,
}

impl Port {
    /// Starts the server.
    ///
    /// # Panics
    /// Panics if it does not start.
    #[must_use]
    pub fn start() -> Self {
        let (directory, started) = (tempfile::tempdir().expect("a directory"), Instant::now());
        let secret = Secret::generate().expect("random numbers");
        let of_client = secret.derive(Role::Client).expect("a weaker secret");
        let builder = Server::builder(directory.path()).listen("127.0.0.1:0").secret(secret);
        let builder = builder.logger(quorate::logging::discard()).configure(|config| {
            (config.disk.segment_bytes, config.tcp.timeout) = (1 << 20, TIMEOUT);
        });
        let server = builder.start(Recorder::default()).expect("a server").with_timeout(TIMEOUT);
        let group = server.group("g").start(Recorder::default()).expect("a group");
        group.with_timeout(TIMEOUT).call(None).expect("the group applies commands");
        server.call(None).expect("the server applies commands");
        let address = server.server_status().address.expect("it listens");
        let bystander = Client::builder([&address]).secret(of_client.clone()).timeout(TIMEOUT).build();
        let credential = TcpOptions { secret: Some(of_client), timeout: TIMEOUT, ..TcpOptions::default() };
        let protected = protected(&server);
        Self { bystander, server, address, credential, started, protected, _directory: directory }
    }

    /// Sends the requests that `data` describes on a new connection.
    ///
    /// # Panics
    /// Panics if the client gets a response that is not for clients, if it changes anything but the user's state, or if
    /// the server stops serving.
    pub fn attack(&self, data: &[u8], is_verbose: bool) {
        let mut connection =
            RawClient::connect(&self.address, &self.credential, TIMEOUT).expect("it is accepted");
        let mut choices = Choices::of(data);
        let garbage = (choices.below(8) == 7).then(|| choices.bytes(100));
        while !choices.are_over() {
            let request = request(&mut choices);
            if is_verbose {
                println!("{request:02x?}");
            }
            connection.send(0, &request).expect("the connection stays open");
        }
        // The commands of a connection are applied in order, so the earlier ones are decided when this one is.
        let last = propose(&[0], 1, &[&[0x30][..], &[0; 16], &[2, 0xf6]].concat());
        connection.send(LAST, &last).expect("the connection stays open");
        loop {
            let (id, verdict) = connection.receive().expect("the server responds");
            if let Verdict::Served(response) = verdict {
                let kind = response.split(['(', ' ']).next().unwrap_or_default();
                // The response to a lookup of a group that must exist.
                let is_unknown_group = response.starts_with("OperationRejected(UnknownGroup,");
                assert!(
                    (RESPONSES.contains(&kind) || is_unknown_group) && !response.contains("(Epoch("),
                    "a client has got {response}"
                );
            }
            if id == LAST {
                break;
            }
        }
        // The server may close the connection now.
        let _sent = garbage.map(|garbage| connection.send_unframed(&garbage));
        self.bystander.call(None).expect("other clients are served");
        assert_eq!(protected(&self.server), self.protected);
        let time = self.server.read(|state| state.time).expect("the state can be read");
        assert!(time <= self.started.elapsed(), "the log's time is {time:?}");
    }
}

/// Describes what only admins and servers may change.
fn protected(server: &Server<Recorder>) -> String {
    let groups: Vec<_> =
        server.groups().into_iter().map(|group| (group.id, group.name, group.servers)).collect();
    let (epoch, status) = (
        server.read(|state| state.epoch),
        server.status().map(|it| (it.core.membership, it.failure, it.stopped)),
    );
    format!("{:?}", (server.addresses(), groups, epoch, status))
}

/// Returns a request as in `docs/wire-format.md`. Random bytes would seldom get past the decoder, so most requests have a
/// valid beginning.
fn request(choices: &mut Choices<'_>) -> Vec<u8> {
    match choices.below(8) {
        0 => choices.bytes(100).into(),
        1 | 2 => [vec![1, choices.byte() % 5, choices.byte() % 16], fields(choices)].concat(),
        3 => [vec![1, 0, group(choices), choices.byte() % 8], fields(choices)].concat(),
        _ => {
            let (kind, timestamp) = (0x30 + choices.byte() % 10, [choices.byte(); 16]);
            let fields = if kind == 0x30 { Vec::new() } else { fields(choices) };
            let payload = match choices.below(4) {
                0 => Vec::new(),
                1 => vec![2, 0xf6],
                2 => value(choices),
                _ => [vec![0xd1, 1, choices.byte() % 10], self::fields(choices)].concat(),
            };
            let command = [&[kind][..], &timestamp, &fields, &payload].concat();
            // The last kind is a request that a server has forwarded.
            propose(choices.of_these(&[&[0][..], &[0], &[0], &[3, 4]]), group(choices), &command)
        }
    }
}

/// Returns an encoded value that resembles a [`Command`]. Random bytes would seldom be nested up to a depth limit.
fn value(choices: &mut Choices<'_>) -> Vec<u8> {
    let mut value = vec![2];
    for _ in 0..choices.count(4) {
        let level =
            choices.of_these(&[&b"\xa1\x61n\x81"[..], b"\xa1\x61v", b"\xa2\x61x\x00\x61n", b"\x81", b"\x9f"]);
        value.extend(level.repeat(choices.of_these(&[1, 1, 49, 60, 110, 10_000])));
    }
    if choices.coin() {
        value.push(0xa0);
    }
    value.extend(choices.bytes(20));
    value
}

/// Returns the id of the main group, of the named one, of one that does not exist, or sometimes of the metadata.
fn group(choices: &mut Choices<'_>) -> u8 {
    let byte = choices.byte();
    if byte < 224 { 1 + byte % 3 } else { 0 }
}

fn propose(request: &[u8], group: u8, command: &[u8]) -> Vec<u8> {
    [&[1], request, &[group, 0, 1], &number(command.len() as u64), command].concat()
}

/// Returns a few numbers, which also serve as variants, lengths and booleans.
fn fields(choices: &mut Choices<'_>) -> Vec<u8> {
    let field =
        |choices: &mut Choices<'_>| if choices.coin() { choices.number(&[1]) } else { choices.below(2) };
    (0..choices.count(7)).flat_map(|_| number(field(choices))).collect()
}

/// Encodes a number with seven bits in each byte, the lowest first. The eighth bit says whether more bytes follow.
fn number(value: u64) -> Vec<u8> {
    let low = value.to_le_bytes()[0];
    if value < 0x80 { vec![low] } else { [vec![low | 0x80], number(value >> 7)].concat() }
}
