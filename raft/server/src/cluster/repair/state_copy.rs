//! The stream format for copying a replica's state between servers.
//!
//! The stream consists of the header length (8 bytes, little-endian), the header, and the state.

use std::io::{self, Read as _, Write};

use bytes::Bytes;

use crate::{
    connection::Connection,
    consensus::{EntryId, wire},
    env::sync::Mutex,
    group::GroupId,
    node::Export,
    protocol::PeerRequest,
    util::codec,
};

/// The term and the index of the last entry in a copy, and the membership as of that entry.
type Header = (u64, u64, Bytes);

pub(super) fn write(
    Export { last, membership, write, .. }: Export,
    output: &mut dyn Write,
) -> io::Result<()> {
    let header = codec::encode(&(last.term.0, last.index.0, wire::encode_membership(&membership)));
    output.write_all(&[&(header.len() as u64).to_le_bytes(), &header[..]].concat())?;
    write(output)
}

/// Requests a state from another server and reads the header. The state itself is streamed when the returned
/// export is written. See [`PeerRequest::State`] for the arguments.
pub(super) fn fetch(
    connection: &Connection,
    group: GroupId,
    at_least: u64,
    is_chosen: bool,
) -> io::Result<Export> {
    let mut download = connection.download(&PeerRequest::State { group, at_least, is_chosen }.into())?;
    let mut length = [0; 8];
    let mut header = Vec::new();
    download.read_exact(&mut length)?;
    download.by_ref().take(u64::from_le_bytes(length)).read_to_end(&mut header)?;
    let (term, index, membership): Header = codec::decode(&header).map_err(io::Error::other)?;
    let membership = wire::decode_membership(membership).map_err(io::Error::other)?;
    if membership.voters.incoming.nodes().is_empty() {
        return Err(io::Error::other("the downloaded state's membership has no voter"));
    }
    let download = Mutex::new(Some(download));
    let write = move |output: &mut dyn Write| {
        let download = download.lock().take();
        let mut download = download.ok_or_else(|| io::Error::other("a download can be read only once"))?;
        io::copy(&mut download, output).map(drop)
    };
    Ok(Export { last: EntryId::new(term, index), membership, epoch: 0, write: Box::new(write) })
}
