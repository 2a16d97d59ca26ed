//! `cargo compare full-load`: a soak test in which one client saturates a Quorate cluster.

use std::{
    io::{self, Write as _},
    time::{Duration, Instant},
};

use clap::Args;

use super::{
    cluster::Cluster,
    load::{Data, Extent, Load, Operation},
    quorate::Quorate,
};
use crate::{Failure, machine};

/// The reporting interval.
const TURN: Duration = Duration::from_secs(5);

/// Saturates three Quorate servers with puts, and fails if an election occurs.
#[derive(Args)]
pub struct FullLoad {
    /// Duration of the run, in seconds.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// The number of puts in flight.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Put values of 64 KiB instead of 256 bytes.
    #[arg(long)]
    large: bool,
}

impl FullLoad {
    /// Runs the load.
    ///
    /// # Errors
    /// Fails if a put fails, or if there was an election.
    pub fn run(&self) -> Result<(), Failure> {
        let mut cluster =
            Cluster::start(&machine::directory()?, |directory| Quorate::new(directory, Duration::ZERO))?;
        let data = if self.large { Data::LARGE } else { Data::SMALL };
        cluster.fill(data, 64)?;
        let (begin, term) = (Instant::now(), cluster.wait_for_leader()?.term);
        for seed in (1..).take_while(|_| begin.elapsed().as_secs() < self.seconds) {
            let (in_flight, extent) = (self.in_flight.into(), Extent::Time(TURN));
            let cost = cluster.measure(&Load {
                operation: Operation::Put,
                data,
                clients: 1,
                in_flight,
                extent,
                seed,
            })?;
            let (rate, tail) = (cost.measured.rate(), cost.measured.latency(999) / 1e3);
            let cpu = format!("servers {:.1} µs, client {:.1} µs", cost.servers, cost.client);
            writeln!(io::stdout(), "seed {seed}: {rate:.0} puts/s, p99.9 {tail:.1} ms, {cpu}")?;
        }
        match cluster.wait_for_leader()?.term - term {
            0 => Ok(writeln!(io::stdout(), "no election in {} s", begin.elapsed().as_secs())?),
            elections => Err(format!("{elections} elections under load").into()),
        }
    }
}
