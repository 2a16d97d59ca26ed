//! Records each peer's incarnation on first contact, to detect peers that have lost their data.
//!
//! Incarnations are kept in memory and, optionally, in a file. The file contains a format line, one line per
//! node such as `n2 00c0ffee00c0ffee`, and a checksum of everything before it. To update it, the transport
//! writes a new file, fsyncs it, renames it into place and fsyncs the directory, so a crash leaves either the
//! old file or the new one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    io,
    path::{Path, PathBuf},
};

use crate::{
    connect_error::ConnectError,
    consensus::NodeId,
    env::{file_system, fs, sync::Mutex},
    error::TcpError,
    statistics::ConnectionRefusal,
    util::atomic_file,
};

const FORMAT: &str = "quorate incarnations 1";

/// The known incarnations of the peers.
pub(crate) struct Incarnations {
    known: Mutex<BTreeMap<NodeId, u64>>,
    file: Option<PathBuf>,
    /// The peers that have shown since startup that they have stored this node's incarnation. Has its own lock,
    /// because main loops read it, and `known` is locked during an fsync.
    stored_by: Mutex<BTreeSet<NodeId>>,
}

impl Incarnations {
    /// Reads the file, if it exists.
    pub(crate) fn open(file: Option<PathBuf>) -> Result<Self, TcpError> {
        let known = match &file {
            Some(path) => read(path).map_err(|cause| TcpError::Incarnations { path: path.clone(), cause })?,
            None => BTreeMap::new(),
        };
        Ok(Self { known: Mutex::new(known), file: file.map(fs::absolute), stored_by: Mutex::default() })
    }

    /// Records that `peer` has stored this node's incarnation.
    pub(crate) fn record_stored_by(&self, peer: NodeId) {
        self.stored_by.lock().insert(peer);
    }

    pub(crate) fn is_stored_by(&self, peer: NodeId) -> bool {
        self.stored_by.lock().contains(&peer)
    }

    /// Checks `incarnation` against the one recorded for `node`. If none is recorded and the node is a known
    /// peer, records it.
    pub(crate) fn check(&self, node: NodeId, incarnation: u64, is_peer: bool) -> Result<(), ConnectError> {
        let mut known = self.known.lock();
        match known.get(&node) {
            Some(before) if *before == incarnation => Ok(()),
            Some(before) => Err(ConnectionRefusal::Incarnation.error(format!(
                "{node} has lost its data (its incarnation is {incarnation:016x}, but was {before:016x}); \
                 remove it from the cluster and add it under a new ID, or recover the cluster if it has no majority"
            ))),
            // Do not record unknown callers, because they could claim any number of IDs.
            None if !is_peer => Ok(()),
            None => {
                known.insert(node, incarnation);
                let written = self.file.as_ref().map_or(Ok(()), |path| {
                    atomic_file::write(&*file_system(), path, render(&known).as_bytes())
                });
                // If the write failed, forget the incarnation and refuse the connection, because the record
                // would be lost on restart.
                written.map_err(|cause| {
                    known.remove(&node);
                    ConnectionRefusal::IncarnationNotSaved.error(format!(
                        "cannot persist the incarnation of {node}: {cause}; check this node's disk"
                    ))
                })
            }
        }
    }
}

fn read(path: &Path) -> io::Result<BTreeMap<NodeId, u64>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        other => other?,
    };
    str::from_utf8(&bytes)
        .ok()
        .and_then(parse)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the file is corrupt"))
}

fn parse(text: &str) -> Option<BTreeMap<NodeId, u64>> {
    let (body, checksum) = text.strip_suffix('\n')?.rsplit_once('\n')?;
    let mut lines = body.lines();
    // Compare as strings, because parsing would miss a bit flip that changes the case of a hex digit.
    let is_valid = checksum == format!("{:08x}", crc32fast::hash(body.as_bytes()));
    if !is_valid || lines.next()? != FORMAT {
        return None;
    }
    let parse = |line: &str| {
        let (node, incarnation) = line.strip_prefix('n')?.split_once(' ')?;
        Some((NodeId(node.parse().ok()?), u64::from_str_radix(incarnation, 16).ok()?))
    };
    lines.map(parse).collect()
}

fn render(known: &BTreeMap<NodeId, u64>) -> String {
    let mut text = FORMAT.to_owned();
    for (node, incarnation) in known {
        let _infallible = write!(text, "\n{node} {incarnation:016x}");
    }
    let checksum = crc32fast::hash(text.as_bytes());
    let _infallible = writeln!(text, "\n{checksum:08x}");
    text
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const NODE: NodeId = NodeId(2);

    fn directory(name: &str) -> PathBuf {
        let path = std::env::temp_dir().join(format!("quorate-incarnations-{}-{name}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        path
    }

    #[test]
    fn peer_is_pinned_to_its_first_incarnation() {
        let incarnations = Incarnations::open(None).unwrap();
        assert!(incarnations.check(NODE, 7, true).is_ok());
        assert!(incarnations.check(NODE, 7, true).is_ok());
        assert!(incarnations.check(NODE, 8, true).unwrap_err().to_string().contains("was 0000000000000007"));
        assert!(
            incarnations.check(NODE, 7, true).is_ok(),
            "a mismatch must not change the recorded incarnation"
        );
    }

    #[test]
    fn incarnation_of_a_non_peer_is_not_recorded() {
        let incarnations = Incarnations::open(None).unwrap();
        assert!(incarnations.check(NODE, 7, false).is_ok());
        assert!(incarnations.check(NODE, 8, false).is_ok());
    }

    #[test]
    fn incarnations_survive_a_restart() {
        let directory = directory("restart");
        let file = Some(directory.join("incarnations"));
        let before = Incarnations::open(file.clone()).unwrap();
        assert!(before.check(NODE, 7, true).is_ok());
        assert!(before.check(NodeId(u64::MAX), u64::MAX, true).is_ok());
        let after = Incarnations::open(file).unwrap();
        assert_eq!(*after.known.lock(), BTreeMap::from([(NODE, 7), (NodeId(u64::MAX), u64::MAX)]));
        assert!(after.check(NODE, 8, true).unwrap_err().to_string().contains("was 0000000000000007"));
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn peer_is_refused_if_its_incarnation_cannot_be_saved() {
        let directory = directory("lost");
        let incarnations = Incarnations::open(Some(directory.join("no/such/folder"))).unwrap();
        for _ in 0..2 {
            let error = incarnations.check(NODE, 7, true).unwrap_err();
            assert_eq!(error.refusal(), ConnectionRefusal::IncarnationNotSaved);
        }
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn any_bit_flip_or_truncation_of_the_file_is_detected() {
        let text = render(&BTreeMap::from([(NODE, 7), (NodeId(3), 8)]));
        assert!(parse(&text).is_some());
        for (at, bit) in (0..text.len()).flat_map(|at| (0..7).map(move |bit| (at, bit))) {
            let mut corrupt = text.clone().into_bytes();
            corrupt[at] ^= 1 << bit;
            let corrupt = String::from_utf8(corrupt).unwrap();
            assert!(parse(&corrupt).is_none(), "{corrupt:?}");
            assert!(parse(&text[..at]).is_none(), "truncated to {at}");
        }
    }

    #[test]
    fn unreadable_file_error_includes_path() {
        let directory = directory("damaged");
        let path = directory.join("incarnations");
        fs::write(&path, "n2 7\n").unwrap();
        let error = Incarnations::open(Some(path.clone())).err().unwrap().to_string();
        assert!(error.contains(path.to_str().unwrap()), "{error}");
        fs::remove_dir_all(directory).unwrap();
    }
}
