//! Compatibility tests for a server's entire data directory.

use std::{fs, path::Path};

use quorate::{Replicated, Server, ServerBuilder, log::DiskOptions, logging};

use crate::files;

/// Golden data directories, oldest first. Each is from a single-server cluster whose counter is 7.
const DIRECTORIES: [&str; 1] = ["server-1"];

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Counter(pub(crate) u64);

impl Replicated for Counter {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }

    fn query(&self, (): ()) {}
}

fn server(directory: &Path) -> ServerBuilder<Counter> {
    Server::builder(directory).logger(logging::discard()).configure(|config| {
        config.disk.segment_bytes = DiskOptions::SEGMENT_BYTES_MIN;
        config.node.compact_after_bytes = 1_000;
    })
}

/// Copies a directory, without its lock and its spare files.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(|entry| entry.unwrap()) {
        let (name, path) = (entry.file_name(), entry.path());
        if path.is_dir() {
            copy(&path, &to.join(name));
        } else if name != "lock" && !name.to_string_lossy().starts_with("spare") {
            fs::copy(path, to.join(name)).unwrap();
        }
    }
}

#[test]
fn server_starts_from_data_directories_of_every_version() {
    let latest = files::path(DIRECTORIES[DIRECTORIES.len() - 1]);
    if files::may_add() && !latest.exists() {
        let made = tempfile::tempdir().unwrap();
        let server = server(made.path()).start(Counter::default()).unwrap();
        assert_eq!((server.call(3).unwrap(), server.call(4).unwrap()), (3, 7));
        // Send commands until the log holds a snapshot followed by more commands.
        while server.status().unwrap().counters.snapshots_created == 0 {
            server.call(0).unwrap();
        }
        server.call(0).unwrap();
        server.stop().unwrap();
        copy(made.path(), &latest);
    }
    for name in DIRECTORIES {
        let directory = tempfile::tempdir().unwrap();
        copy(&files::path(name), directory.path());
        let server = server(directory.path()).start(Counter::default()).unwrap();
        assert_eq!(server.read(|counter| counter.0).unwrap(), 7, "{name}");
        assert_eq!(server.call(1).unwrap(), 8, "{name}");
    }
}
