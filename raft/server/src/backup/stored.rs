//! Exports a state from log storage, without a running replica.

use std::io;

use crate::{consensus::Snapshot, node::Export};

/// Returns the state in a stored snapshot, which must not be a checkpoint marker.
pub(crate) fn export_of(Snapshot { last, membership, data }: Snapshot) -> Export {
    let write = Box::new(move |output: &mut dyn io::Write| io::copy(&mut data.open()?, output).map(drop));
    Export { last, membership, epoch: 0, write }
}
