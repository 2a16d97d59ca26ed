//! The files of a node below `--data-dir`. With them, the node can continue under its name after its process
//! was killed.
//!
//! ```text
//! DIR/n1/cluster.json    who it is, of which cluster, and how often it was started
//! DIR/n1/log/            its log, votes and snapshots
//! ```
//!
//! Raft's numbers for nodes depend on the names in `init`. With other names, the same number would mean
//! another node, which could then vote twice. So the names are stored, and other names are refused.

use std::{
    fmt::Write as _,
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use quorate_log::{DiskLog, DiskOptions, DiskStorage, FileSystem as _, LocalFileSystem, OpenError};
use quorate_node::{GroupId, consensus::Membership};
use serde::{Deserialize, Serialize};
use slog::Logger;

use crate::cluster::Cluster;

/// The stored state with which a node continues.
pub(crate) struct DataDir {
    pub(crate) storage: DiskStorage,
    /// How often the node was started on this directory, including this time.
    pub(crate) boot_count: u64,
}

/// Opens the log of this node, or creates a new one.
///
/// # Errors
/// Returns a [`DataError`]. In this case, the node must not take part in the cluster.
pub(crate) fn open(
    parent: &Path,
    cluster: &Cluster,
    options: DiskOptions,
    logger: Logger,
) -> Result<DataDir, DataError> {
    let directory = parent.join(directory_name(cluster.own_name()));
    let initial_members = Membership::of_voters(cluster.ids());
    // From here on the log is locked. Nothing is written to it before the names were checked.
    let log = DiskLog::open(directory.join("log"), options, logger)?;
    let boot_count = next_boot(&directory, cluster)?;
    let storage = log.group(GroupId::DEFAULT, cluster.own_id(), initial_members)?;
    Ok(DataDir { storage, boot_count })
}

/// Converts the name of a node to that of a directory. Different names stay different, and no name leads out
/// of the parent directory.
fn directory_name(name: &str) -> String {
    let mut directory = String::new();
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_".contains(&byte) {
            directory.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(directory, "%{byte:02X}");
        }
    }
    directory
}

/// The identity of a node from `init`, and how often it was started.
#[derive(Debug, Serialize, Deserialize)]
struct Identity {
    node_id: String,
    /// Sorted.
    node_ids: Vec<String>,
    #[serde(rename = "life")]
    boot_count: u64,
}

/// Checks that the directory belongs to this node, or marks a new one. Counts the starts.
fn next_boot(directory: &Path, cluster: &Cluster) -> Result<u64, DataError> {
    let path = directory.join("cluster.json");
    let failed = |source| DataError::Io { path: path.clone(), source };
    let earlier_boots = match fs::read(&path) {
        Ok(bytes) => {
            let kept: Identity = serde_json::from_slice(&bytes).map_err(io::Error::from).map_err(failed)?;
            if kept.node_id != cluster.own_name() || kept.node_ids != cluster.names() {
                return Err(DataError::Another { path, node: kept.node_id, names: kept.node_ids.join(", ") });
            }
            kept.boot_count
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(failed(error)),
    };
    let boot_count = earlier_boots.saturating_add(1);
    let identity =
        Identity { node_id: cluster.own_name().to_owned(), node_ids: cluster.names().to_vec(), boot_count };
    save(directory, &path, &identity).map_err(failed)?;
    Ok(boot_count)
}

/// Writes `identity` atomically and durably. This must happen before the node sends anything.
fn save(directory: &Path, path: &Path, identity: &Identity) -> io::Result<()> {
    let unfinished = path.with_extension("tmp");
    // A crash may have left the file behind. Unlike `create`, `create_new` never follows a link.
    let _absent = fs::remove_file(&unfinished);
    let mut file = File::create_new(&unfinished)?;
    file.write_all(&serde_json::to_vec(identity)?)?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    LocalFileSystem.sync_directory(directory)
}

/// Why a node cannot continue from its directory. It must not take part in the cluster without this data,
/// because it may have voted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataError {
    #[error("{}: {source}; give --data-dir a directory that this process can read and write", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{} is that of node {node} in the cluster {names}: give --data-dir another directory, or init the same names",
        path.display()
    )]
    Another { path: PathBuf, node: String, names: String },
    #[error(transparent)]
    Log(#[from] OpenError),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(own: &str, names: &[&str]) -> Cluster {
        Cluster::new(own, &names.iter().map(ToString::to_string).collect::<Vec<_>>())
    }

    #[test]
    fn every_name_is_a_directory_of_its_own_below_the_parent() {
        let names = ["n1", "N1", "n/1", "n%2F1", "..", ".", "a b", "\u{e9}", "%", "%25", "-", "_"];
        let directories: Vec<String> = names.into_iter().map(directory_name).collect();
        for (place, directory) in directories.iter().enumerate() {
            assert!(!directories[..place].contains(directory), "{directory}");
            assert!(!directory.contains(['/', '.']), "{directory}");
        }
        assert_eq!(directory_name("n1"), "n1");
    }

    #[cfg(unix)]
    #[test]
    fn a_symlink_at_the_temporary_name_is_replaced() {
        let directory = std::env::temp_dir().join(format!("quorate-symlink-{}", std::process::id()));
        fs::create_dir(&directory).unwrap();
        let victim = directory.join("victim");
        std::os::unix::fs::symlink(&victim, directory.join("cluster.tmp")).unwrap();
        assert_eq!(next_boot(&directory, &cluster("a", &["a"])).unwrap(), 1);
        assert!(!victim.exists());
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn directory_is_bound_to_one_node_and_cluster_and_counts_boots() {
        let directory = std::env::temp_dir().join(format!("quorate-identity-{}", std::process::id()));
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).unwrap();
        let names = &["a", "b", "c"];
        assert_eq!(next_boot(&directory, &cluster("a", names)).unwrap(), 1);
        assert_eq!(next_boot(&directory, &cluster("a", &["c", "b", "a"])).unwrap(), 2);
        for other in [cluster("b", names), cluster("a", &["a", "b"]), cluster("a", &["a", "b", "d"])] {
            let error = next_boot(&directory, &other).unwrap_err();
            assert!(error.to_string().contains("node a in the cluster a, b, c:"), "{error}");
        }
        assert_eq!(next_boot(&directory, &cluster("a", names)).unwrap(), 3);
        fs::write(directory.join("cluster.json"), "{").unwrap();
        let error = next_boot(&directory, &cluster("a", names)).unwrap_err();
        assert!(matches!(error, DataError::Io { .. }), "{error}");
        fs::remove_dir_all(&directory).unwrap();
    }
}
