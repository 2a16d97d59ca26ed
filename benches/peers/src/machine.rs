//! Records the machine, date and versions, which are needed to interpret a result.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    process::{Command, Output},
    thread,
    time::SystemTime,
};

use serde::Serialize;

/// The crates compared with Quorate, as named in `Cargo.lock`.
const PEERS: &[&str] = &["raft", "raft-engine", "openraft", "hiqlite"];

/// The environment of a benchmark run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Machine {
    /// When it was measured, in UTC.
    pub date: String,
    /// The commit, marked `-dirty` if the files differ from it.
    pub commit: String,
    /// The number of logical CPUs available.
    pub cores: usize,
    /// The CPU model.
    pub processor: String,
    /// The operating system's kernel.
    pub kernel: String,
    /// The compiler.
    pub compiler: String,
    /// The peers' libraries, each with its version.
    pub peers: Vec<String>,
}

/// Linux reports a process's CPU time in hundredths of a second.
const TICKS_PER_SECOND: f64 = 100.0;

impl Machine {
    /// Describes the current machine. Fields that cannot be determined are `unknown`.
    #[must_use]
    pub fn current() -> Self {
        Self {
            date: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
            commit: output_of("git", &["describe", "--always", "--dirty", "--exclude=*"]),
            cores: thread::available_parallelism().map_or(1, usize::from),
            processor: processor(),
            kernel: output_of("uname", &["-sr"]),
            compiler: output_of("rustc", &["--version"]),
            peers: PEERS.iter().map(|name| format!("{name} {}", version_of(name))).collect(),
        }
    }

    /// Writes a human-readable description.
    ///
    /// # Errors
    /// Fails if writing to `output` fails.
    pub fn write(&self, output: &mut impl Write) -> io::Result<()> {
        let Self { date, commit, cores, processor, kernel, compiler, peers } = self;
        writeln!(output, "{date}, commit {commit}")?;
        writeln!(output, "{cores} × {processor}, {kernel}")?;
        writeln!(output, "{compiler}; {}", peers.join(", "))
    }
}

/// Returns the version of a dependency, or `unknown` if there is no such dependency. If there are several
/// versions, returns the latest, because hiqlite pulls in an older openraft than the one we compare with.
#[must_use]
pub fn version_of(name: &str) -> &'static str {
    let lock: &'static str = include_str!("../Cargo.lock");
    let begin = format!("name = \"{name}\"\nversion = ");
    let version = lock.rsplit_once(&begin).and_then(|(_, after)| after.lines().next());
    version.map_or("unknown", |version| version.trim_matches('"'))
}

/// The root of the repository.
#[must_use]
pub fn repository() -> PathBuf {
    let here = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).map_or(here.clone(), PathBuf::from)
}

/// Returns `target/compare`, the directory for results and temporary data.
///
/// # Errors
/// Fails if it cannot be created.
pub fn directory() -> io::Result<PathBuf> {
    let directory = repository().join("target/compare");
    fs::create_dir_all(&directory).map(|()| directory)
}

/// Returns the file system type of `directory`, or `unknown` if it cannot be determined.
#[must_use]
pub fn file_system_of(directory: &Path) -> String {
    let table = text_of(Command::new("df").arg("--output=fstype").arg(directory).output());
    table.lines().last().map_or_else(|| "unknown".to_owned(), str::to_owned)
}

/// Returns a process's CPU time in seconds, or `None` if the process no longer exists.
#[must_use]
pub fn cpu_seconds(process: &str) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // Field 2 is the name, in parentheses, and may contain any character. `utime` is the 12th after it.
    let (_, fields) = stat.rsplit_once(')')?;
    let times = fields.split_whitespace().skip(11).take(2);
    times.map(|ticks| ticks.parse::<f64>().ok()).sum::<Option<f64>>().map(|ticks| ticks / TICKS_PER_SECOND)
}

fn output_of(program: &str, arguments: &[&str]) -> String {
    text_of(Command::new(program).args(arguments).current_dir(repository()).output())
}

fn text_of(output: io::Result<Output>) -> String {
    let text = output.ok().filter(|output| output.status.success()).map(|output| output.stdout);
    text.map_or_else(|| "unknown".to_owned(), |text| String::from_utf8_lossy(&text).trim().to_owned())
}

fn processor() -> String {
    let description = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let line = description.lines().find(|line| line.starts_with("model name"));
    let name = line.and_then(|line| line.split_once(':'));
    name.map_or_else(|| std::env::consts::ARCH.to_owned(), |(_, name)| name.trim().to_owned())
}
