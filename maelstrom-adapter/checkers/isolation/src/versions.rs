//! Tracks which transactions wrote, read and overwrote each object version. The dependency graph is built
//! from this data.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::{
    Order,
    graph::{Graph, Kind},
    writes::Write,
};

/// The value of an object between two writes.
#[derive(Clone, Default)]
pub(crate) struct Version {
    /// The committed transactions that read this version.
    pub(crate) readers: Vec<usize>,
    /// The writes based on this version: their transaction read it immediately before writing, or saw its own
    /// write appended to it.
    pub(crate) updates: Vec<usize>,
    /// The writes that follow this version. Transitive successors may be omitted.
    pub(crate) next: Vec<usize>,
    /// The writes inferred to follow this version, assuming that there is no G-single cycle under the given
    /// [`Order`].
    pub(crate) inferred_next: BTreeMap<usize, Order>,
}

/// A transaction's access to an object.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    /// A read of the version with this index.
    Read(usize),
    /// The write with this index.
    Write(usize),
}

/// All object versions. A version has the same index as the write that created it. The initial versions, one
/// per object, come last.
pub(crate) struct Versions<'a> {
    pub(crate) writes: &'a [Write],
    pub(crate) all: Vec<Version>,
}

impl<'a> Versions<'a> {
    pub(crate) fn new(writes: &'a [Write], objects: usize) -> Self {
        Self { writes, all: vec![Version::default(); writes.len() + objects] }
    }

    pub(crate) const fn first(&self, object: usize) -> usize {
        self.writes.len() + object
    }

    /// Returns the write that created the version, or `None` for an initial version.
    pub(crate) fn write(&self, version: usize) -> Option<&'a Write> {
        self.writes.get(version)
    }

    /// Adds a committed transaction's accesses. `shows_base` is true if a read after a write reveals the
    /// version that the write was applied to, as it does for lists.
    pub(crate) fn add(&mut self, transaction: usize, accesses: Vec<Access>, shows_base: bool) {
        let (mut seen, mut written) = (HashMap::new(), HashSet::new());
        // The transaction's first write to each object that it has not read yet.
        let mut blind_writes = HashMap::new();
        for access in accesses {
            match access {
                Access::Read(version) => {
                    self.all[version].readers.push(transaction);
                    let object =
                        self.write(version).map_or_else(|| version - self.writes.len(), |write| write.object);
                    seen.insert(object, version);
                    let is_own = self.write(version).is_some_and(|write| write.transaction == transaction);
                    if !is_own && let Some(write) = blind_writes.remove(&object) {
                        self.all[version].updates.push(write);
                    }
                }
                Access::Write(write) => {
                    let object = self.writes[write].object;
                    match seen.get(&object) {
                        _ if !written.insert(object) => {}
                        Some(version) => self.all[*version].updates.push(write),
                        None if shows_base => drop(blind_writes.insert(object, write)),
                        None => {}
                    }
                }
            }
        }
    }

    pub(crate) fn link(&self, graph: &mut Graph) {
        for (number, version) in self.all.iter().enumerate() {
            let writer = self.write(number).map(|write| write.transaction);
            if let Some(writer) = writer {
                for reader in &version.readers {
                    graph.link(writer, *reader, Kind::Wr, number);
                }
            }
            let before = writer.into_iter().map(|writer| (writer, Kind::Ww));
            let before = before.chain(version.readers.iter().map(|reader| (*reader, Kind::Rw)));
            for (write, order) in &version.inferred_next {
                let after = self.writes[*write].transaction;
                if let Some(writer) = writer {
                    graph.link(writer, after, Kind::InferredWw(*order), number);
                }
                for reader in &version.readers {
                    graph.link(*reader, after, Kind::InferredRw(*order), number);
                }
            }
            let after = version.next.iter().map(|write| self.writes[*write].transaction);
            graph.link_to_others(before, after.collect(), number);
        }
    }
}
