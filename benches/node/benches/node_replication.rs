//! Measures how many commands per second three `Node`s commit and apply, with real threads and default
//! settings.
//!
//! One client proposes a batch and waits for the responses. Messages are delivered in-process. In the disk
//! cases, each node has a `DiskLog` in the target directory and fsyncs it before acknowledging. In the
//! `inline` cases, commands are [applied on the main loop](quorate_node::StateMachine::may_block).

#![expect(clippy::expect_used, reason = "a bench that fails has nothing to measure")]

use std::time::Duration;

use criterion::{Criterion, Throughput};
use quorate_log::{DiskLog, DiskOptions};
use quorate_node::{BoxError, GroupId, consensus::Bytes, logging};
use quorate_node_benches::in_process::{Cluster, Setup};

fn measure(criterion: &mut Criterion, storage: &str, cluster: Cluster) -> Result<(), BoxError> {
    let mut group = criterion.benchmark_group("node_replication");
    for batch in [1, 16, 256] {
        group.throughput(Throughput::Elements(batch as u64));
        for size in [16, 256, 4096] {
            let command = Bytes::from(vec![7; size]);
            group.bench_function(format!("{storage} batch={batch} size={size}"), |bencher| {
                bencher.iter(|| cluster.replicate(&command, batch).expect("healthy nodes commit"));
            });
        }
    }
    group.finish();
    cluster.stop()
}

fn main() -> Result<(), BoxError> {
    let mut criterion = Criterion::default()
        .without_plots()
        .sample_size(20)
        .warm_up_time(Duration::from_secs(1))
        .measurement_time(Duration::from_secs(3))
        .configure_from_args();
    measure(&mut criterion, "memory", Cluster::start(&Setup::default())?)?;
    measure(&mut criterion, "memory inline", Cluster::start(&Setup { host: None, is_inline: true })?)?;

    // The system's directory for temporary files may be in memory.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let on_disk = Cluster::start_with(&Setup::default(), |id, members| {
        let path = directory.path().join(id.to_string());
        let log = DiskLog::open(path, DiskOptions::default(), logging::discard())?;
        Ok(log.group(GroupId::DEFAULT, id, members)?)
    })?;
    measure(&mut criterion, "disk", on_disk)?;
    criterion.final_summary();
    Ok(())
}
