//! Three servers of one kind, under a load.

use std::{
    thread,
    time::{Duration, Instant},
};

use super::{
    failure::{EndToEndError, LoadError},
    load::{Load, Measured},
};
use crate::machine::processor_seconds;

/// How long servers may take until one of them leads.
const PATIENCE: Duration = Duration::from_secs(30);

/// How often a load is tried, if the leader changes under it.
const ATTEMPTS: usize = 3;

/// Three servers of one kind.
pub(super) trait Cluster {
    /// Whose they are.
    fn name(&self) -> &'static str;

    /// Where clients reach the server that leads, if one says so of itself.
    fn leader(&mut self) -> Option<String>;

    /// Has clients execute the load at that server.
    fn load(&mut self, address: &str, load: &Load) -> Result<Measured, LoadError>;

    /// The servers' processes.
    fn process_ids(&self) -> Vec<u32>;
}

/// What one load has cost.
pub(super) struct Cost {
    pub(super) measured: Measured,
    /// Processor time of the three servers, for each answer, in microseconds.
    pub(super) servers: f64,
    /// Of the clients.
    pub(super) clients: f64,
}

/// Has the load executed at the leader; again, if the leader changes meanwhile.
pub(super) fn measure(cluster: &mut dyn Cluster, load: &Load) -> Result<Cost, EndToEndError> {
    let mut attempt = 1;
    loop {
        match attempt_load(cluster, load) {
            Ok(cost) => return Ok(cost),
            Err(error) if attempt == ATTEMPTS => return Err(error),
            Err(_) => attempt += 1,
        }
    }
}

fn attempt_load(cluster: &mut dyn Cluster, load: &Load) -> Result<Cost, EndToEndError> {
    let name = cluster.name();
    let leader = wait_for_leader(cluster)?;
    let used =
        |cluster: &dyn Cluster| Some((used_by_all(&cluster.process_ids())?, processor_seconds("self")?));
    let before = used(cluster);
    let measured = cluster.load(&leader, load).map_err(|source| EndToEndError::Load { name, source })?;
    let after = used(cluster);
    if wait_for_leader(cluster)? != leader {
        return Err(EndToEndError::LeaderChanged { name });
    }
    let (Some(before), Some(after)) = (before, after) else { return Err(EndToEndError::Died { name }) };
    let each = |seconds: f64| seconds * 1e6 / measured.answers();
    Ok(Cost { servers: each(after.0 - before.0), clients: each(after.1 - before.1), measured })
}

fn wait_for_leader(cluster: &mut dyn Cluster) -> Result<String, EndToEndError> {
    let begin = Instant::now();
    while begin.elapsed() < PATIENCE {
        if let Some(leader) = cluster.leader() {
            return Ok(leader);
        }
        thread::sleep(Duration::from_millis(50));
    }
    Err(EndToEndError::NoLeader { name: cluster.name() })
}

/// The processor time of these processes together, in seconds; nothing if one is gone.
fn used_by_all(process_ids: &[u32]) -> Option<f64> {
    process_ids.iter().map(|id| processor_seconds(&id.to_string())).sum()
}
