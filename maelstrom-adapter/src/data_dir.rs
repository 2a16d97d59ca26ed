//! A node's files under `--data-dir`, which let it restart under the same name after its process is killed.
//!
//! ```text
//! DIR/n1/cluster.json    node name, cluster members and boot count
//! DIR/n1/log/            log, votes and snapshots
//! ```
//!
//! Raft node IDs are derived from the names in `init`. If the names changed, an ID could refer to a different
//! node, which could then vote twice. The names are therefore persisted, and an `init` with different names
//! is rejected.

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

/// A node's persistent state.
pub(crate) struct DataDir {
    pub(crate) storage: DiskStorage,
    /// The number of times the node has started on this directory, including this time.
    pub(crate) boot_count: u64,
}

/// Opens or creates this node's log.
///
/// # Errors
/// Returns a [`DataError`], in which case the node must not participate in the cluster.
pub(crate) fn open(
    parent: &Path,
    cluster: &Cluster,
    options: DiskOptions,
    logger: Logger,
) -> Result<DataDir, DataError> {
    let directory = parent.join(directory_name(cluster.own_name()));
    let initial_members = Membership::of_voters(cluster.ids());
    // Opening the log locks it. Nothing is written to it until the node names are verified.
    let log = DiskLog::open(directory.join("log"), options, logger)?;
    let boot_count = next_boot(&directory, cluster)?;
    let storage = log.group(GroupId::DEFAULT, cluster.own_id(), initial_members)?;
    Ok(DataDir { storage, boot_count })
}

/// Percent-encodes a node name as a directory name. Distinct names stay distinct, and none can escape the
/// parent directory.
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

/// A node's identity from `init`, and its boot count.
#[derive(Debug, Serialize, Deserialize)]
struct Identity {
    node_id: String,
    /// All node names, sorted.
    node_ids: Vec<String>,
    #[serde(rename = "life")]
    boot_count: u64,
}

/// Verifies that the directory belongs to this node, or claims it if it is new. Increments and returns the
/// boot count.
fn next_boot(directory: &Path, cluster: &Cluster) -> Result<u64, DataError> {
    let path = directory.join("cluster.json");
    let failed = |source| DataError::Io { path: path.clone(), source };
    let earlier_boots = match fs::read(&path) {
        Ok(bytes) => {
            let kept: Identity = serde_json::from_slice(&bytes).map_err(io::Error::from).map_err(failed)?;
            if kept.node_id != cluster.own_name() || kept.node_ids != cluster.names() {
                return Err(DataError::IdentityMismatch {
                    path,
                    node: kept.node_id,
                    names: kept.node_ids.join(", "),
                });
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

/// An error opening a node's data directory. The node must not participate in the cluster without its data,
/// because it may have voted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataError {
    #[error("{}: {source}; set --data-dir to a readable and writable directory", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{} belongs to node {node} in cluster [{names}]; use a different --data-dir for each cluster",
        path.display()
    )]
    IdentityMismatch { path: PathBuf, node: String, names: String },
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
    fn directory_names_are_distinct_and_escaped() {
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
    fn symlink_at_temporary_path_is_replaced() {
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
            assert!(error.to_string().contains("node a in cluster [a, b, c]"), "{error}");
        }
        assert_eq!(next_boot(&directory, &cluster("a", names)).unwrap(), 3);
        fs::write(directory.join("cluster.json"), "{").unwrap();
        let error = next_boot(&directory, &cluster("a", names)).unwrap_err();
        assert!(matches!(error, DataError::Io { .. }), "{error}");
        fs::remove_dir_all(&directory).unwrap();
    }
}
