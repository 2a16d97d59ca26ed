//! Reads a [download](crate::rpc) from a server. Each download uses a dedicated connection, so a slow reader
//! does not delay other requests.

use std::{
    io::{self, Read},
    sync::Arc,
};

use bytes::{Buf, Bytes};

use crate::{
    node::RejectionReason,
    protocol::{self, Request, Response},
    tcp::internals::{
        ServerConnection, Socket,
        frame::{FrameReader, Kind},
    },
};

/// Data that a server sends in chunks. Dropping this cancels the download.
pub(crate) struct Download {
    address: String,
    frames: FrameReader,
    /// The pool keeps a weak reference to the socket so that it can interrupt a read.
    pub(super) socket: Arc<Socket>,
    chunk: Bytes,
    is_complete: bool,
}

impl Download {
    /// Sends the request that starts the download. If the server rejects it, the first read fails.
    pub(super) fn begin(address: &str, connection: ServerConnection, request: &Request) -> io::Result<Self> {
        let ServerConnection { reading, mut writing, socket, max_request_bytes, .. } = connection;
        writing.send_frame(Kind::Request, &protocol::encode(0, request))?;
        let frames = FrameReader::new(reading, max_request_bytes);
        let socket = Arc::new(socket);
        Ok(Self { address: address.to_owned(), frames, socket, chunk: Bytes::new(), is_complete: false })
    }

    fn receive(&mut self) -> io::Result<()> {
        let frame = self.frames.read_next().map_err(io::Error::other)?;
        match protocol::decode(&frame.body).and_then(|(_, response)| response) {
            _ if frame.kind == Kind::Pong => {}
            Some(Response::Chunk(bytes)) => self.chunk = bytes,
            Some(Response::Done) => self.is_complete = true,
            Some(Response::Failed(reason)) => return Err(io::Error::other(reason)),
            Some(Response::Rejected { reason: RejectionReason::Busy, .. }) => {
                return Err(io::Error::other("too many concurrent downloads"));
            }
            _ => return Err(io::Error::other("server is starting or stopping")),
        }
        Ok(())
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && !self.is_complete {
            self.receive().map_err(|reason| io::Error::other(format!("{}: {reason}", self.address)))?;
        }
        Buf::reader(&mut self.chunk).read(buffer)
    }
}
