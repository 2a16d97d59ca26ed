//! `cargo compare million-keys`: measures a large state under load, and recovery after all servers are
//! killed.

use std::{
    fs,
    io::{self, Write as _},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use tokio::time::timeout;

use super::{
    cluster::{Cluster, SERVERS},
    etcd::{self, Etcd},
    failure::{EndToEndError, LoadError},
    load::{Data, Extent, Load, Operation},
    quorate::{Quorate, StoreKind},
};
use crate::{Failure, machine};

/// How long the servers may take until they accept a put after the restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a client waits for that put before a new client tries the next server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two such attempts.
const RETRY: Duration = Duration::from_millis(50);

/// How long random keys are read after the restart, to check that they have survived.
const SAMPLING: Duration = Duration::from_secs(1);

/// Measures each store in turn with a million keys and the same number of puts.
#[derive(Args)]
pub struct MillionKeys {
    /// The number of puts. The first million create the keys, and the others overwrite random ones.
    #[arg(long, default_value_t = 2_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    puts: u32,
    /// Measure only this store.
    #[arg(long, value_parser = ["quorate", "etcd"])]
    store: Option<String>,
    /// Turn `VERIFY_SNAPSHOTS` off.
    #[arg(long)]
    unverified: bool,
}

impl MillionKeys {
    /// Runs the workload, and prints its results.
    ///
    /// # Errors
    /// Fails if etcd is needed and not installed, if a put fails, or if a key is lost.
    pub fn run(&self) -> Result<(), Failure> {
        let parent = machine::directory()?;
        let is_selected = |name| self.store.as_ref().is_none_or(|store| store == name);
        if is_selected("etcd") {
            let (program, version) = etcd::find()?;
            writeln!(io::stdout(), "etcd {version}")?;
            self.measure(Cluster::start(&parent, |directory| {
                Etcd::new(&program, directory, Duration::ZERO)
            })?)?;
        }
        if is_selected("quorate") {
            writeln!(io::stdout(), "quorate")?;
            self.measure(Cluster::start(&parent, |directory| {
                let mut servers = Quorate::new(directory, Duration::ZERO)?;
                servers.kind = if self.unverified { StoreKind::Unverified } else { StoreKind::Example };
                Ok(servers)
            })?)?;
        }
        Ok(())
    }

    fn measure(&self, mut cluster: Cluster) -> Result<(), Failure> {
        let mut out = io::stdout();
        let data = Data { keys: self.puts.min(1_000_000), ..Data::SMALL };
        let extent = Extent::Count(self.puts);
        let puts = Load { operation: Operation::Put, data, clients: 1, in_flight: 256, extent, seed: 1 };
        let cost = cluster.measure(&puts)?;
        writeln!(out, "  {:.0} puts/s, {} elections", cost.measured.rate(), cost.elections)?;
        writeln!(out, "  longest gap between responses: {} ms", cost.measured.longest_gap.as_millis())?;
        writeln!(out, "  peak memory of a server: {} MiB", peak_mebibytes(&cluster)?)?;

        cluster.restart_all()?;
        writeln!(out, "  first put after the restart: {:.1} s", time_first_put(&cluster)?.as_secs_f64())?;
        let reads = Load { operation: Operation::Read, extent: Extent::Time(SAMPLING), seed: 2, ..puts };
        let found = cluster.measure(&reads)?.measured.answers();
        writeln!(out, "  all {found} random reads found a value")?;
        Ok(writeln!(out, "  peak memory since the restart: {} MiB", peak_mebibytes(&cluster)?)?)
    }
}

/// Returns the highest peak resident memory among the running servers, in MiB.
pub(super) fn peak_mebibytes(cluster: &Cluster) -> Result<u64, Failure> {
    let mut kibibytes = 0;
    for process in &cluster.processes {
        let status = fs::read_to_string(format!("/proc/{}/status", process.id()))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        let peak = peak.ok_or(EndToEndError::Died { name: cluster.store.name() })?;
        kibibytes = u64::max(kibibytes, peak.trim().parse()?);
    }
    Ok(kibibytes / 1024)
}

/// Tries the servers in turn, and returns the time until a put succeeds.
fn time_first_put(cluster: &Cluster) -> Result<Duration, EndToEndError> {
    let begin = Instant::now();
    let mut server = 0;
    while let Err(error) = try_put(cluster, server) {
        if begin.elapsed() > RESTART_TIMEOUT {
            return Err(cluster.failed(error));
        }
        thread::sleep(RETRY);
        server = (server + 1) % SERVERS;
    }
    Ok(begin.elapsed())
}

fn try_put(cluster: &Cluster, server: usize) -> Result<(), LoadError> {
    let mut client = cluster.store.client(&cluster.runtime, server)?;
    let put = client.put("key".to_owned(), Data::SMALL.value());
    cluster.runtime.block_on(async { timeout(ATTEMPT_TIMEOUT, put).await? })
}
