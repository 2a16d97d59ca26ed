//! Sends a single request to another server, on its own connection.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use bytes::BytesMut;

use super::{
    cluster_pin::ClusterPin,
    codec,
    protocol::{Answer, Request},
};
use crate::{
    env::Instant,
    transport::tcp::{
        DialError, ServerConnection, TcpOptions,
        frame::{self, Frame, FrameError, FrameReader, Kind},
    },
    typed::EncodingError,
};

/// The reasons why there is no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error(transparent)]
    Unreachable(#[from] DialError),
    /// The server may have carried out the request.
    #[error("it does not answer: {0}")]
    Unanswered(#[from] FrameError),
    #[error("its answer is not understood ({0}): run the same version on all servers")]
    NotUnderstood(#[from] EncodingError),
}

/// Sends a request to the server at `address`, and waits for the answer. If `cluster` is given, the request
/// is not sent to a server of another cluster.
pub(crate) fn ask(
    address: &str,
    options: &TcpOptions,
    cluster: Option<u64>,
    request: &Request,
    timeout: Duration,
) -> Result<Answer, AskError> {
    let (ServerConnection { reading, mut writing, .. }, _) =
        ClusterPin::of_server(cluster).connect(address, options, timeout)?;
    let mut frames = BytesMut::new();
    frame::put(&mut frames, Kind::Request, &codec::encode(request)?);
    let said = writing.write_all(&frames).and_then(|()| writing.flush());
    said.map_err(FrameError::from)?;
    let (mut frames, sent) = (FrameReader::new(reading, options.max_message_bytes), Instant::now());
    loop {
        let frame = frames.read_next()?;
        if frame.kind != Kind::Pong {
            return answer_of(&frame);
        }
        // The server is alive, but the caller has other duties, and repeats the request later.
        if sent.elapsed() >= timeout {
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
    }
}

/// Decodes the answer in a frame.
pub(crate) fn answer_of(frame: &Frame) -> Result<Answer, AskError> {
    if frame.kind != Kind::Answer {
        return Err(FrameError::Misplaced(frame.kind).into());
    }
    Ok(codec::decode(&frame.body)?)
}

impl From<io::Error> for AskError {
    fn from(error: io::Error) -> Self {
        Self::Unanswered(error.into())
    }
}
