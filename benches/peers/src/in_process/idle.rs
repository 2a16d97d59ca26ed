//! What nodes cost that have nothing to do: clusters of three that only send heartbeats.
//!
//! Each side is measured in a process of its own, so that its memory is not what another has left behind.

use std::{
    env, fs,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use quorate::node::Options as NodeOptions;
use quorate_benches::in_process::Cluster;

use super::openraft;
use crate::{
    Failure, Options,
    machine::cpu_seconds,
    report::{Better, Row},
};

/// How long the nodes do nothing in a round.
const TURN: Duration = Duration::from_secs(2);
const UNTOLD: &str = "this system does not tell what a process uses";
/// After their elections, nodes come to rest in this time.
const REST: Duration = Duration::from_secs(1);

/// Whose nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Side {
    Quorate,
    Openraft,
}

/// What this program does when it runs itself: starts nodes, and prints what they cost.
#[derive(Args)]
pub struct IdleNodes {
    side: Side,
    #[arg(long)]
    clusters: usize,
    #[arg(long)]
    milliseconds: u64,
}

impl IdleNodes {
    /// Prints per cent of a processor, and mebibytes.
    ///
    /// # Errors
    /// If a cluster could not be started, or the system does not tell.
    #[expect(clippy::print_stdout, reason = "the process that has started this one reads it")]
    pub fn run(&self) -> Result<(), Failure> {
        let before = resident_mebibytes()?;
        let time = Duration::from_millis(self.milliseconds);
        let costs = match self.side {
            Side::Quorate => {
                let start = |_| Cluster::start(&NodeOptions::default());
                let clusters = (0..self.clusters).map(start).collect::<Result<Vec<_>, _>>()?;
                let costs = costs(before, time)?;
                // They end with this process. To stop them in good order, leaders would first hand over, one after another.
                std::mem::forget(clusters);
                costs
            }
            Side::Openraft => openraft::with_idle_clusters(self.clusters, || costs(before, time))?,
        };
        println!("{} {}", costs.0, costs.1);
        Ok(())
    }
}

/// What this process uses, in per cent of a processor, and how much memory more than `before`.
fn costs(before: f64, time: Duration) -> Result<(f64, f64), Failure> {
    thread::sleep(REST);
    let (begin, used) = (Instant::now(), cpu_seconds("self").ok_or(UNTOLD)?);
    thread::sleep(time);
    let used = cpu_seconds("self").ok_or(UNTOLD)? - used;
    Ok((100.0 * used / begin.elapsed().as_secs_f64(), resident_mebibytes()? - before))
}

fn resident_mebibytes() -> Result<f64, Failure> {
    let status = fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).ok_or(UNTOLD)?;
    let kibibytes: f64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kibibytes / 1_024.0)
}

pub(super) fn measure(nodes: usize, case: &str, options: &Options) -> Result<Vec<Row>, Failure> {
    let mut processor = Row::new(case.to_owned(), "% of a core", Better::Lower);
    let mut memory = Row::new(format!("{case} memory"), "MiB", Better::Lower);
    // The system tells processor time in hundredths of a second.
    let time = options.turn(TURN).max(TURN);
    for _ in 0..options.rounds {
        for side in [Side::Quorate, Side::Openraft] {
            let (used, resident) = run(side, nodes / 3, time)?;
            let is_ours = side == Side::Quorate;
            if is_ours { &mut processor.ours } else { &mut processor.theirs }.push(used);
            if is_ours { &mut memory.ours } else { &mut memory.theirs }.push(resident);
        }
    }
    Ok(vec![processor, memory])
}

fn run(side: Side, clusters: usize, time: Duration) -> Result<(f64, f64), Failure> {
    let name = side.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
    let mut command = Command::new(env::current_exe()?);
    command.args(["idle-nodes", &name, "--clusters", &clusters.to_string()]);
    let output = command.args(["--milliseconds", &time.as_millis().to_string()]).output()?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let numbers = said.split_once(' ').filter(|_| output.status.success());
    let (used, resident) = numbers
        .ok_or_else(|| format!("idle nodes of {name}: {}", String::from_utf8_lossy(&output.stderr)))?;
    Ok((used.parse()?, resident.trim().parse()?))
}
