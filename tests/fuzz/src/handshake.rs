//! Fuzzes real servers from the first byte of a connection, including the handshake.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Shutdown, TcpStream},
};

use quorate::{Client, Server, tcp::Secret};
use tempfile::TempDir;

use super::{choices::Choices, port::TIMEOUT};

/// The size of a hello, and of the first message of a caller with a secret.
const HELLO_BYTES: usize = 64;

/// A server with a secret, and one without. All inputs share them, because a server takes long to start.
pub struct Handshakes([Target; 2]);

struct Target {
    bystander: Client<()>,
    server: Server<()>,
    address: String,
    has_secret: bool,
    _directory: TempDir,
}

impl Handshakes {
    /// Starts the servers.
    ///
    /// # Panics
    /// Panics if they do not start.
    #[must_use]
    pub fn start() -> Self {
        Self([Some(Secret::generate().expect("random numbers")), None].map(Target::start))
    }

    /// Connects to one of the servers, and sends the bytes that `data` describes.
    ///
    /// # Panics
    /// Panics if a thread of the server has panicked, if the server answers a caller without its secret with more than a
    /// refusal, or if it stops serving.
    pub fn attack(&self, data: &[u8], is_verbose: bool) {
        let mut choices = Choices::of(data);
        let Target { bystander, server, address, has_secret, .. } = &self.0[choices.count(2)];
        let mut bytes = first_bytes(&mut choices, server);
        while !choices.are_over() {
            bytes.extend(if choices.below(8) == 7 { choices.bytes(100).into() } else { frame(&mut choices) });
        }
        if is_verbose {
            println!("has a secret: {has_secret}, {bytes:02x?}");
        }
        let (mut stream, mut answer) = (TcpStream::connect(address).expect("it listens"), Vec::new());
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        // The server may reset the connection at any time.
        let _sent = stream.write_all(&bytes).and_then(|()| stream.shutdown(Shutdown::Write));
        let end = stream.read_to_end(&mut answer).map_err(|error| error.kind());
        assert!(
            !matches!(end, Err(ErrorKind::WouldBlock | ErrorKind::TimedOut)),
            "the connection stays open"
        );
        // A refusal consists of the magic bytes, the version and a reason.
        let is_rejection = answer.len() <= HELLO_BYTES && answer.iter().skip(11).all(|byte| *byte == 0);
        assert!(is_rejection || !has_secret, "a stranger has got {answer:02x?}");
        bystander.call(()).expect("other clients are served");
        // The transport catches the panics of its threads, so only this counter shows them.
        let metrics = server.metrics().render();
        let panics = metrics.lines().find(|line| line.starts_with("quorate_tcp_panics"));
        assert!(panics.is_some_and(|line| line.ends_with(" 0")), "{panics:?}");
    }
}

impl Target {
    fn start(secret: Option<Secret>) -> Self {
        let (directory, has_secret) = (tempfile::tempdir().expect("a directory"), secret.is_some());
        let builder = Server::builder(directory.path()).listen("127.0.0.1:0");
        let builder = secret.iter().cloned().fold(builder, quorate::ServerBuilder::secret);
        let builder = builder.logger(quorate::logging::discard()).configure(|config| {
            (config.disk.segment_bytes, config.tcp.timeout) = (1 << 20, TIMEOUT);
        });
        let server = builder.start(()).expect("a server");
        let address = server.server_status().address.expect("it listens");
        let client = Client::builder([&address]).timeout(TIMEOUT);
        let bystander = secret.into_iter().fold(client, |client, secret| client.secret(secret)).build();
        Self { bystander, server, address, has_secret, _directory: directory }
    }
}

/// Returns the beginning of a connection as in `docs/wire-format.md`. Random bytes would seldom get past the magic bytes and
/// the checksum, so those are mostly valid.
fn first_bytes(choices: &mut Choices<'_>, server: &Server<()>) -> Vec<u8> {
    let magic = choices.of_these(&[&b"quorate\n"[..], b"quorate\n", b"quorate+", b"\x16\x03\x01", b""]);
    let version = choices.of_these(&[1, 1, 1, 1, 1, 1, 0, 2]);
    // The last two bytes are the purpose of the connection and the role of the caller.
    let mut bytes = [magic, &[0, version, choices.byte() % 6, choices.byte() % 5]].concat();
    // The cluster, the caller with its incarnation, the node that it calls, its limits, and its boot id.
    for usual in [server.cluster_id(), 2, 1, server.server_status().id.0, 1 << 52 | 3_000, 1] {
        bytes.extend(if choices.below(4) == 3 { choices.number(&[usual]) } else { usual }.to_be_bytes());
    }
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    let at = usize::from(choices.byte()) % bytes.len();
    match choices.below(8) {
        5 => bytes[at] = choices.byte(),
        6 => bytes.truncate(at),
        7 => bytes = choices.bytes(200).into(),
        _ => {}
    }
    bytes
}

/// Returns a frame of any kind with a valid checksum.
fn frame(choices: &mut Choices<'_>) -> Vec<u8> {
    let (kind, body) = (choices.byte() % 18, choices.bytes(40));
    let length = u32::try_from(body.len()).expect("a short body");
    let rest = [&length.to_be_bytes()[..], &[kind], &body].concat();
    [&crc32fast::hash(&rest).to_be_bytes()[..], &rest].concat()
}
