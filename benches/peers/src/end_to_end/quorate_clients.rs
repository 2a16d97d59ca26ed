//! Clients of our servers, in one thread. Several of them may share a connection.
//!
//! They speak the protocol of `docs/wire-format.md` themselves. A [`quorate::Client`] has threads for each connection, and with
//! hundreds of them on the servers' own machine, little else would be measured.

use std::{
    collections::HashMap,
    io::{self, ErrorKind, Read as _, Write as _},
    net,
    time::{Duration, Instant},
};

use bytes::BytesMut;
use mio::{Events, Interest, Poll, Token, net::TcpStream};
use quorate::{
    internals::frame::{self, Kind},
    sessions::SessionCommand,
    typed::encode,
};
use quorate_examples::kv_store::Command;

use super::{
    failure::LoadError,
    load::{Load, Measured, Operation, Run, VALUE_BYTES, value},
};

/// How long all may wait in vain.
const PATIENCE: Duration = Duration::from_secs(10);

/// How much is read at a time.
const PIECE_BYTES: usize = 16 << 10;

/// How many bytes a hello has, and the head of a frame.
const HELLO_BYTES: usize = 64;
const HEAD_BYTES: usize = 9;

/// What comes before the command in a proposal and in a query to the main group: see `docs/wire-format.md`.
const PROPOSE: &[u8] = &[1, 0, 0, 0];
const QUERY: &[u8] = &[1, 0, 0, 1, 0];

/// What comes after the command in a linearizable query.
const LINEARIZABLE: u8 = 0;

/// Returns a request that contains `command` after its length, which has seven bits in each byte.
fn request(id: u64, head: &[u8], command: &[u8]) -> Vec<u8> {
    let (mut request, mut length) = ([&id.to_be_bytes(), head].concat(), command.len());
    while length >= 0x80 {
        request.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    request.push(length.to_le_bytes()[0]);
    request.extend_from_slice(command);
    request
}

/// Does all of the load at one server, which should lead.
pub(super) fn run(address: &str, load: &Load) -> Result<Measured, LoadError> {
    let mut poll = Poll::new()?;
    let mut connections = (0..load.connections)
        .map(|number| Connection::open(address, load.operation, &poll, number))
        .collect::<io::Result<Vec<_>>>()?;
    let mut events = Events::with_capacity(load.connections);
    let mut run = load.begin();
    for client in 0..load.clients {
        if let Some(connection) = connections.get_mut(client % load.connections) {
            connection.ask(&mut run);
        }
    }
    connections.iter_mut().try_for_each(Connection::send)?;
    while connections.iter().any(Connection::is_asking) {
        poll.poll(&mut events, Some(PATIENCE))?;
        if events.is_empty() {
            return Err(LoadError::Silent);
        }
        for event in &events {
            if let Some(connection) = connections.get_mut(event.token().0) {
                connection.go_on(&mut run)?;
            }
        }
    }
    Ok(run.end())
}

/// A connection, and the questions that are in progress on it: one of each client that has it.
struct Connection {
    stream: TcpStream,
    operation: Operation,
    /// What is put.
    value: String,
    /// What is still to be sent.
    output: BytesMut,
    /// What has come of the next answer.
    input: Vec<u8>,
    /// When each request was sent, by its id.
    asked: HashMap<u64, Instant>,
    last_id: u64,
}

impl Connection {
    fn open(address: &str, operation: Operation, poll: &Poll, number: usize) -> io::Result<Self> {
        let mut stream = net::TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.write_all(&hello())?;
        stream.read_exact(&mut [0; HELLO_BYTES])?;
        stream.set_nonblocking(true)?;
        let mut stream = TcpStream::from_std(stream);
        poll.registry().register(&mut stream, Token(number), Interest::READABLE | Interest::WRITABLE)?;
        let (output, input, asked) = (BytesMut::new(), Vec::new(), HashMap::new());
        Ok(Self { stream, operation, value: value(), output, input, asked, last_id: 0 })
    }

    fn is_asking(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Puts the next question behind those that are to be sent, if there is one.
    fn ask(&mut self, run: &mut Run) {
        let Some(key) = run.next_key() else { return };
        self.last_id += 1;
        self.asked.insert(self.last_id, Instant::now());
        // Texts can always be encoded.
        let request = match self.operation {
            Operation::Put => {
                let command = encode(&Command::Put { key, value: self.value.clone(), expires: None })
                    .unwrap_or_default();
                request(self.last_id, PROPOSE, &SessionCommand::Plain(command).encode())
            }
            Operation::Read => {
                let mut query =
                    request(self.last_id, QUERY, &encode(&Command::Get { key }).unwrap_or_default());
                query.push(LINEARIZABLE);
                query
            }
        };
        frame::put(&mut self.output, Kind::Request, &request);
    }

    /// Sends what the system takes. It tells when it takes more.
    fn send(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(sent) => drop(self.output.split_to(sent)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Takes what has come. Whose question is answered asks the next; all are sent together.
    fn go_on(&mut self, run: &mut Run) -> Result<(), LoadError> {
        let mut piece = [0; PIECE_BYTES];
        let mut read = PIECE_BYTES;
        // Less than there is room for -> there is no more, and what comes later is told.
        while read == PIECE_BYTES {
            read = match self.stream.read(&mut piece) {
                Ok(0) => return Err(io::Error::from(ErrorKind::UnexpectedEof).into()),
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            };
            self.input.extend(piece.iter().take(read));
            self.take_answers(run)?;
        }
        Ok(self.send()?)
    }

    fn take_answers(&mut self, run: &mut Run) -> Result<(), LoadError> {
        let input = std::mem::take(&mut self.input);
        let mut rest = &input[..];
        while let Some(&[_, _, _, _, a, b, c, d, _]) = rest.first_chunk::<HEAD_BYTES>() {
            let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
            let Some(answer) = rest.get(HEAD_BYTES..HEAD_BYTES.saturating_add(length)) else { break };
            let (id, answer) = answer.split_first_chunk().unwrap_or((&[0; 8], answer));
            self.check(answer)?;
            rest = &rest[HEAD_BYTES + length..];
            if let Some(asked) = self.asked.remove(&u64::from_be_bytes(*id)) {
                run.on_answer(asked);
            }
            self.ask(run);
        }
        self.input.extend_from_slice(rest);
        Ok(())
    }

    /// After the number of the format come that of the answer, and whether there is a reply.
    fn check(&self, answer: &[u8]) -> Result<(), LoadError> {
        match (self.operation, answer) {
            (Operation::Put, [1, 0, 0, 0, ..]) => Ok(()),
            (Operation::Read, [1, 1, 0, reply @ ..]) if reply.len() > VALUE_BYTES => Ok(()),
            _ => Err(LoadError::Unserved(format!("it answers {answer:?}"))),
        }
    }
}

/// That of a caller which is no node.
fn hello() -> [u8; HELLO_BYTES] {
    let mut hello = [0; HELLO_BYTES];
    hello[..8].copy_from_slice(b"quorate\n");
    // The version, and the purpose.
    (hello[9], hello[10]) = (1, 4);
    hello[44..48].copy_from_slice(&(16u32 << 20).to_be_bytes());
    hello[48..52].copy_from_slice(&3_000u32.to_be_bytes());
    let checksum = crc32fast::hash(&hello[..HELLO_BYTES - 4]);
    hello[HELLO_BYTES - 4..].copy_from_slice(&checksum.to_be_bytes());
    hello
}
