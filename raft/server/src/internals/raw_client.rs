//! A client that authenticates like any other, and then sends arbitrary bytes. Tests use it to attack a
//! server.

use std::{io, time::Duration};

use bytes::Bytes;

use crate::{
    group::GroupId,
    node::Consistency,
    protocol::{self, Batch, GroupRequest, NOTICE_ID, Read, Response},
    sessions::SessionCommand,
    tcp::{
        Role, TcpOptions,
        internals::{
            WriteHalf, connect_to_server,
            frame::{self, FrameReader, Kind},
        },
    },
};

/// One connection to a server.
pub struct RawClient {
    frames: FrameReader,
    writing: WriteHalf,
}

/// How a server handled a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The server rejected the request because it requires this role.
    Forbidden(Role),
    /// The server cannot decode the request, or does not accept it from any role.
    NotUnderstood,
    /// The server dispatched the request. Holds the `Debug` form of the response, which may still be a
    /// rejection for another reason.
    Served(String),
}

/// The request types that a client can use to put load on a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Load {
    /// A command without a session.
    Command,
    /// A linearizable query.
    Query,
    /// A watch whose answer has already changed.
    Watch,
    /// A read of the whole state, which ignores the command.
    State,
}

impl RawClient {
    /// Connects with the secret or the certificate in `options`. Later reads and writes fail after `timeout`.
    ///
    /// # Errors
    /// Fails if the handshake fails.
    pub fn connect(address: &str, options: &TcpOptions, timeout: Duration) -> io::Result<Self> {
        #[cfg(feature = "tls")]
        let options =
            &TcpOptions { tls: options.tls.clone().map(|tls| tls.for_servers()), ..options.clone() };
        let connection =
            connect_to_server(address, options, timeout, None, None).map_err(io::Error::other)?;
        Ok(Self {
            frames: FrameReader::new(connection.reading, options.max_message_bytes),
            writing: connection.writing,
        })
    }

    /// Sends a request frame with the given ID and `request` as its raw payload.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn send(&mut self, id: u64, request: &[u8]) -> io::Result<()> {
        self.writing.send_frame(Kind::Request, &[&id.to_be_bytes(), request].concat())
    }

    /// Sends the same request `count` times. `command` is an encoded application command.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn send_load(&mut self, group: GroupId, load: Load, command: &Bytes, count: usize) -> io::Result<()> {
        let read = |read| GroupRequest::Read {
            reads: Batch(vec![read]),
            consistency: Consistency::Linearizable,
            in_background: false,
        };
        let request = match load {
            Load::Command => {
                GroupRequest::Propose(Batch(vec![SessionCommand::Plain(command.clone()).encode()]))
            }
            Load::Query => read(Read::Query(command.clone())),
            Load::Watch => read(Read::Watch { query: command.clone(), seen: Bytes::new() }),
            Load::State => read(Read::State),
        };
        let frame = frame::encode(Kind::Request, &protocol::encode(0, &request.to(group)));
        self.send_unframed(&frame.repeat(count))
    }

    /// Waits for the next response, and returns whether it reports an applied command or a completed read.
    ///
    /// # Errors
    /// See [`receive`](Self::receive).
    pub fn receive_load(&mut self) -> io::Result<bool> {
        let (_, response) = self.next_response()?;
        Ok(matches!(&response, Response::Applied(replies) if replies.iter().all(Option::is_some))
            || matches!(response, Response::Read(_)))
    }

    /// Sends raw bytes, which need not form a valid frame.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn send_unframed(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writing.send(bytes)
    }

    /// Waits for the next response, and returns it with its request ID.
    ///
    /// # Errors
    /// Fails if the connection is broken, or if the response cannot be decoded.
    pub fn receive(&mut self) -> io::Result<(u64, Verdict)> {
        Ok(match self.next_response()? {
            (id, Response::Forbidden(needs)) => (id, Verdict::Forbidden(needs)),
            (id, Response::NotUnderstood) => (id, Verdict::NotUnderstood),
            (id, response) => (id, Verdict::Served(format!("{response:?}"))),
        })
    }

    fn next_response(&mut self) -> io::Result<(u64, Response)> {
        loop {
            let frame = self.frames.read_next().map_err(io::Error::other)?;
            match protocol::decode(&frame.body) {
                _ if frame.kind == Kind::Pong => {}
                Some((NOTICE_ID, _)) => {}
                Some((id, Some(response))) => return Ok((id, response)),
                Some((_, None)) | None => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }
}
