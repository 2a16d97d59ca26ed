//! The versions of all objects: which transactions wrote, read and replaced each of them. The graph is built
//! from this.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::{
    Order,
    graph::{Graph, Kind},
    writes::Write,
};

/// The value of an object between two writes.
#[derive(Clone, Default)]
pub(crate) struct Version {
    /// The committed transactions that read it.
    pub(crate) readers: Vec<usize>,
    /// The writes of transactions that built on this version: they read it immediately before, or they saw
    /// their write appended to it.
    pub(crate) updates: Vec<usize>,
    /// The writes that came after it. A write that came after one of these may be left out.
    pub(crate) next: Vec<usize>,
    /// Further writes that came after it, unless there is a G-single cycle of that order.
    pub(crate) inferred_next: BTreeMap<usize, Order>,
}

/// What a transaction did to an object.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    /// It read this version.
    Read(usize),
    /// It made this write.
    Write(usize),
}

/// All versions. The version that a write creates has the same number as the write. They are followed by the
/// initial versions, one for each object.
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

    /// Adds the steps of a committed transaction. `shows_base` says whether a read after a write shows the
    /// version to which the write was applied, as it does for lists.
    pub(crate) fn add(&mut self, transaction: usize, accesses: Vec<Access>, shows_base: bool) {
        let (mut seen, mut written) = (HashMap::new(), HashSet::new());
        // For each object, the first write of the transaction, if it has not read the object before.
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
                version.readers.iter().for_each(|reader| graph.link(writer, *reader, Kind::Wr, number));
            }
            let before = writer.into_iter().map(|writer| (writer, Kind::Ww));
            let before = before.chain(version.readers.iter().map(|reader| (*reader, Kind::Rw)));
            for (write, order) in &version.inferred_next {
                let after = self.writes[*write].transaction;
                writer
                    .into_iter()
                    .for_each(|writer| graph.link(writer, after, Kind::InferredWw(*order), number));
                for reader in &version.readers {
                    graph.link(*reader, after, Kind::InferredRw(*order), number);
                }
            }
            let after = version.next.iter().map(|write| self.writes[*write].transaction);
            graph.link_to_others(before, after.collect(), number);
        }
    }
}
