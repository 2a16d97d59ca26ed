//! Compares Quorate with other implementations, in interleaved runs of the same workload on the same machine.
//!
//! Each comparison is a module with a function that returns a [`report::Comparison`]. Add it to
//! [`COMPARISONS`] to have `cargo compare` run it. Every round measures both sides, so background load
//! affects them equally and each round yields its own ratio. All comparisons produce the same output: a
//! table, one line per ratio ([`report`]), and a JSON file.

pub mod cluster;
pub mod disk;
pub mod end_to_end;
pub mod in_process;
pub mod log_replication;
pub mod machine;
pub mod options;
pub mod report;

pub use options::{Omitted, Options};
/// A benchmark error. Fatal unless it is [`Omitted`].
pub use quorate_benches::Failure;

use report::Comparison;

/// A registered comparison.
pub struct Entry {
    /// The name to pass to `--only`, which is also the module name.
    pub name: &'static str,
    /// A one-line description of the workload and the peer.
    pub about: &'static str,
    /// Runs the comparison.
    pub compare: fn(&Options) -> Result<Comparison, Failure>,
}

/// All comparisons, in the order in which they run.
pub const COMPARISONS: &[Entry] = &[
    Entry {
        name: "log_replication",
        about: "the core only, single-threaded and in memory, compared with raft-rs",
        compare: log_replication::compare,
    },
    Entry {
        name: "disk",
        about: "the on-disk log only, compared with raft-engine and a raw write",
        compare: disk::compare,
    },
    Entry {
        name: "in_process",
        about: "three threaded nodes and a client in one process, compared with openraft",
        compare: in_process::compare,
    },
    Entry {
        name: "end_to_end",
        about: "a three-server key-value store with disks and clients, compared with etcd",
        compare: end_to_end::compare,
    },
    Entry {
        name: "events",
        about: "a consumer of the events of a three-server key-value store, compared with etcd's watch",
        compare: end_to_end::events::compare,
    },
    Entry {
        name: "sqlite",
        about: "three servers of the sqlite example with disks and a client, compared with hiqlite",
        compare: end_to_end::sqlite::compare,
    },
];
