//! The wire protocol for clients and peers. Each connection starts with one request frame and one reply
//! frame.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::PathBuf,
    time::Duration,
};

use quorate_node::consensus::{Bytes, NodeId};
use quorate_typed::{decode, encode};
use serde::{Deserialize, Serialize};

use crate::Result;

pub(crate) const MAX_FRAME_BYTES: usize = 16 << 20;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    pub(crate) address: PathBuf,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Requests the next number. A client numbers its requests from 1 and retries each until it gets a reply.
    Next { client: u64, sequence: u64 },
    /// Requests the last number issued.
    Last,
    /// Requests the leader's ID.
    Leader,
    /// Asks the node to compact its log. The reply is the snapshot index.
    Snapshot,
    /// Asks the leader to record a node's address and make it a voter.
    Join(Member),
    /// Asks the leader to remove a member.
    Remove(NodeId),
    /// Peer handshake. After the reply, the peer sends its Raft messages over this connection.
    Hello(Member),
}

pub(crate) type Reply = Result<u64, String>;

impl Member {
    /// Sends a request to this member. Returns its reply and the connection.
    pub(crate) fn call(&self, request: &Request) -> Result<(u64, UnixStream)> {
        let stream = UnixStream::connect(&self.address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        write_frame(&stream, &encode(request)?)?;
        let reply: Reply = decode(&read_frame(&stream)?)?;
        Ok((reply?, stream))
    }
}

pub(crate) fn write_frame(mut stream: &UnixStream, bytes: &[u8]) -> Result {
    stream.write_all(&u32::try_from(bytes.len())?.to_be_bytes())?;
    Ok(stream.write_all(bytes)?)
}

pub(crate) fn read_frame(mut stream: &UnixStream) -> Result<Bytes> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_FRAME_BYTES {
        return Err("frame too large".into());
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes)?;
    Ok(bytes.into())
}
