//! Sends a single request to another server, on its own connection.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use bytes::BytesMut;

use super::{
    codec,
    protocol::{Answer, Request},
};
use crate::{
    transport::tcp::{
        DialError, TcpOptions, Visit,
        frame::{self, Frame, FrameError, FrameReader, Kind},
        visit,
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

/// Sends a request to the server at `address`, and waits for the answer.
pub(crate) fn ask(
    address: &str,
    options: &TcpOptions,
    request: &Request,
    patience: Duration,
) -> Result<Answer, AskError> {
    let Visit { reading, mut writing, .. } = visit(address, options, patience)?;
    let mut frames = BytesMut::new();
    frame::put(&mut frames, Kind::Request, &codec::encode(request)?);
    let said = writing.write_all(&frames).and_then(|()| writing.flush());
    said.map_err(FrameError::from)?;
    answer_of(&FrameReader::new(reading, options.max_message_bytes).read_next()?)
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
