//! Locates the node binary to test: either `--bin`, or this project's node for the workload, which is built
//! on demand.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::{error::Error, options::Workload, platform, report::console};

/// Returns the absolute path of the node binary.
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
    if is_executable { Ok(absolute) } else { Err(std::io::Error::other("not an executable file")) }
}

const SMALL: &str = "quorate-maelstrom";
const REPLICATED: &str = "maelstrom-adapter";

/// Returns the package, target kind and target name of this project's node for a workload. Nodes that do not
/// need consensus are in a small package that builds in seconds.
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
    console::notice(&format!("building {name} (use --bin FILE to test your own node)"));
    let failed = |reason: String| Error::Build { node: name.to_owned(), reason };
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--release", "--quiet", "--package", package, kind, name])
        .args(["--features", if package == REPLICATED { "lose-unsynced" } else { "" }])
        .args(["--message-format", "json-render-diagnostics", "--manifest-path"])
        .arg(manifest)
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| failed(format!("cannot run cargo: {error}")))?;
    if !output.status.success() {
        return Err(failed(output.status.to_string()));
    }
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["target"]["name"] == name)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .ok_or_else(|| failed("cargo did not report an executable".to_owned()))
}
