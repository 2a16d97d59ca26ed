//! A client that authenticates like any other, and then sends arbitrary bytes. Tests use it to attack a server.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use bytes::BytesMut;

use crate::{
    protocol::{self, NOTICE_ID, Reason, Response},
    transport::tcp::{
        Reading, Role, TcpOptions, Writing, connect_to_server,
        frame::{self, FrameReader, Kind},
    },
};

/// One connection to a server.
pub struct RawClient {
    frames: FrameReader<Reading>,
    writing: Writing,
}

/// What a server has done with a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// It has refused the request, because that needs this role.
    Forbidden(Role),
    /// It cannot decode the request, or accepts it from nobody.
    NotUnderstood,
    /// It has passed the request on. This is the `Debug` form of the response, which may be a refusal for another reason.
    Served(String),
}

impl RawClient {
    /// Connects with the secret or the certificate in `options`. Later reads and writes fail after `timeout`.
    ///
    /// # Errors
    /// Fails if the handshake does.
    pub fn connect(address: &str, options: &TcpOptions, timeout: Duration) -> io::Result<Self> {
        #[cfg(feature = "tls")]
        let options =
            &TcpOptions { tls: options.tls.clone().map(|tls| tls.for_servers()), ..options.clone() };
        let connection = connect_to_server(address, options, timeout, None).map_err(io::Error::other)?;
        Ok(Self {
            frames: FrameReader::new(connection.reading, options.max_message_bytes),
            writing: connection.writing,
        })
    }

    /// Sends a frame with this id, and with `request` in the place of an encoded request.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn send(&mut self, id: u64, request: &[u8]) -> io::Result<()> {
        let mut frame = BytesMut::new();
        frame::put(&mut frame, Kind::Request, &[&id.to_be_bytes(), request].concat());
        self.send_unframed(&frame)
    }

    /// Sends bytes that need not be a frame.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn send_unframed(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writing.write_all(bytes)?;
        self.writing.flush()
    }

    /// Waits for the next response, and returns it with the id of its request.
    ///
    /// # Errors
    /// Fails if the connection is broken, or if the response cannot be decoded.
    pub fn receive(&mut self) -> io::Result<(u64, Verdict)> {
        loop {
            let frame = self.frames.read_next().map_err(io::Error::other)?;
            return Ok(match protocol::decode(&frame.body) {
                _ if frame.kind == Kind::Pong => continue,
                Some((NOTICE_ID, _)) => continue,
                Some((id, Some(Response::Refused { reason: Reason::Forbidden { needs }, .. }))) => {
                    (id, Verdict::Forbidden(needs))
                }
                Some((id, Some(Response::NotUnderstood))) => (id, Verdict::NotUnderstood),
                Some((id, Some(response))) => (id, Verdict::Served(format!("{response:?}"))),
                Some((_, None)) | None => return Err(io::ErrorKind::InvalidData.into()),
            });
        }
    }
}
