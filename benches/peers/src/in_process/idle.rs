//! Measures the resource usage of idle three-node clusters, which only exchange heartbeats.
//!
//! Each library runs in a separate process, so that the other's allocations do not skew its memory usage.

use std::{
    env, fs,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use quorate_benches::in_process::Cluster;

use super::{Threads, Variant, openraft};
use crate::{
    Failure, Options,
    machine::cpu_seconds,
    report::{Better, Row},
};

/// How long the nodes do nothing in a round.
const TURN: Duration = Duration::from_secs(2);
const USAGE_UNAVAILABLE: &str = "process resource usage is unavailable on this system";
/// How long to wait for the nodes to go idle after their elections.
const REST: Duration = Duration::from_secs(1);

/// The library under test.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Side {
    Quorate,
    Openraft,
}

/// A child process that starts idle nodes and prints their resource usage.
#[derive(Args)]
pub struct IdleNodes {
    side: Side,
    threads: Threads,
    #[arg(long)]
    clusters: usize,
    #[arg(long)]
    milliseconds: u64,
}

impl IdleNodes {
    /// Prints CPU usage in percent of one core, and memory usage in MiB.
    ///
    /// # Errors
    /// Fails if a cluster cannot be started or resource usage is unavailable.
    #[expect(clippy::print_stdout, reason = "the process that has started this one reads it")]
    pub fn run(&self) -> Result<(), Failure> {
        let before = resident_mebibytes()?;
        let time = Duration::from_millis(self.milliseconds);
        let costs = match self.side {
            Side::Quorate => {
                let setup = self.threads.setup()?;
                let start = |_| Cluster::start(&setup);
                let clusters = (0..self.clusters).map(start).collect::<Result<Vec<_>, _>>()?;
                let costs = costs(before, time)?;
                // Let the nodes exit with the process. A graceful stop would wait for one leadership transfer
                // after another.
                std::mem::forget(clusters);
                costs
            }
            Side::Openraft => openraft::with_idle_clusters(self.clusters, || costs(before, time))?,
        };
        println!("{} {}", costs.0, costs.1);
        Ok(())
    }
}

/// Returns this process's CPU usage in percent of one core, and its memory growth since `before`.
fn costs(before: f64, time: Duration) -> Result<(f64, f64), Failure> {
    thread::sleep(REST);
    let (begin, used) = (Instant::now(), cpu_seconds("self").ok_or(USAGE_UNAVAILABLE)?);
    thread::sleep(time);
    let used = cpu_seconds("self").ok_or(USAGE_UNAVAILABLE)? - used;
    Ok((100.0 * used / begin.elapsed().as_secs_f64(), resident_mebibytes()? - before))
}

fn resident_mebibytes() -> Result<f64, Failure> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or(USAGE_UNAVAILABLE)?;
    let kibibytes: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kibibytes / 1_024.0)
}

/// Measures the `variants`, and openraft, in the same rounds.
pub(super) fn measure(nodes: usize, variants: &[Variant], options: &Options) -> Result<Vec<Row>, Failure> {
    let rows_of = |variant: &Variant| {
        let processor = Row::new(variant.to_string(), "% of a core", Better::Lower);
        [processor, Row::new(format!("{variant} memory"), "MiB", Better::Lower)]
    };
    let mut rows: Vec<_> = variants.iter().map(rows_of).collect();
    // CPU time has a resolution of only 10 ms.
    let time = options.turn(TURN).max(TURN);
    for _ in 0..options.rounds {
        let theirs = run(Side::Openraft, Threads::Shared, nodes / 3, time)?;
        for (variant, [processor, memory]) in variants.iter().zip(&mut rows) {
            let ours = run(Side::Quorate, variant.threads, nodes / 3, time)?;
            processor.ours.push(ours.0);
            processor.theirs.push(theirs.0);
            memory.ours.push(ours.1);
            memory.theirs.push(theirs.1);
        }
    }
    Ok(rows.into_flattened())
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

fn run(side: Side, threads: Threads, clusters: usize, time: Duration) -> Result<(f64, f64), Failure> {
    let name = name_of(&side);
    let mut command = Command::new(env::current_exe()?);
    command.args(["idle-nodes", &name, &name_of(&threads), "--clusters", &clusters.to_string()]);
    let output = command.args(["--milliseconds", &time.as_millis().to_string()]).output()?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let numbers = said.split_once(' ').filter(|_| output.status.success());
    let (used, resident) = numbers
        .ok_or_else(|| format!("idle nodes of {name}: {}", String::from_utf8_lossy(&output.stderr)))?;
    Ok((used.parse()?, resident.trim().parse()?))
}
