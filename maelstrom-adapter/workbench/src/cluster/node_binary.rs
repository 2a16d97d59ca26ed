//! Finds the node program to test: the one of `--bin`, or this project's own for the workload, which is built
//! if necessary.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::{error::Error, options::Workload, platform, report::console};

/// Returns the absolute path of the node program.
///
/// # Errors
///
/// Fails if the given file does not exist or is not executable, or if the project's own node cannot be built.
pub(crate) fn binary(given: Option<&Path>, workload: Workload) -> Result<PathBuf, Error> {
    match given {
        Some(path) => executable(path).map_err(|source| Error::Binary { path: path.to_owned(), source }),
        None => build(own_node(workload)),
    }
}

fn executable(path: &Path) -> std::io::Result<PathBuf> {
    // On Windows, `--bin target/release/echo` also finds `echo.exe`.
    let mut with_suffix = path.as_os_str().to_owned();
    with_suffix.push(std::env::consts::EXE_SUFFIX);
    let absolute = path.canonicalize().or_else(|_| std::fs::canonicalize(with_suffix))?;
    let is_executable = platform::is_executable(&absolute.metadata()?);
    if is_executable { Ok(absolute) } else { Err(std::io::Error::other("it is no executable file")) }
}

const SMALL: &str = "quorate-maelstrom";
const REPLICATED: &str = "maelstrom-adapter";

/// Returns the package, the kind of target, and the name of the project's own node for a workload. Nodes that
/// need no consensus are in a small package that is built in seconds.
fn own_node(workload: Workload) -> [&'static str; 3] {
    match workload {
        Workload::Echo => [SMALL, "--example", "echo"],
        Workload::UniqueIds => [SMALL, "--example", "unique_ids"],
        Workload::Broadcast => [SMALL, "--example", "broadcast"],
        Workload::GSet => [SMALL, "--example", "g_set"],
        Workload::GCounter => [SMALL, "--example", "g_counter"],
        Workload::PnCounter => [SMALL, "--example", "pn_counter"],
        Workload::LinKv => [REPLICATED, "--bin", "lin-kv"],
        Workload::Kafka => [REPLICATED, "--example", "kafka"],
        Workload::TxnListAppend => [REPLICATED, "--example", "txn_list_append"],
        Workload::TxnRwRegister => [REPLICATED, "--example", "txn_rw_register"],
    }
}

/// Builds one of the project's own nodes. Returns the path that cargo reports.
fn build([package, kind, name]: [&str; 3]) -> Result<PathBuf, Error> {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    console::notice(&format!("building {name} (give a node of your own with --bin FILE)"));
    let failed = |reason: String| Error::Build { node: name.to_owned(), reason };
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--release", "--quiet", "--package", package, kind, name])
        .args(["--features", if package == REPLICATED { "lose-unsynced" } else { "" }])
        .args(["--message-format", "json-render-diagnostics", "--manifest-path"])
        .arg(manifest)
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| failed(format!("cargo cannot be run: {error}")))?;
    if !output.status.success() {
        return Err(failed(output.status.to_string()));
    }
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["target"]["name"] == name)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .ok_or_else(|| failed("cargo names no executable".to_owned()))
}
