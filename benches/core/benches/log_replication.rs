//! Measures how many entries per second three nodes commit and apply. See `lockstep.rs` for the workload.

#![expect(clippy::expect_used, reason = "a failed benchmark has nothing to measure")]

use criterion::{BenchmarkGroup, Criterion, Throughput, measurement::WallTime};
use quorate_consensus::NodeId;
use quorate_core_benches::{
    Failure,
    groups::Groups,
    lockstep::{Applied, Case, Cluster, Lockstep},
};

/// Entries per batch with a lagging follower.
const BATCH: usize = 16;
/// Entries that the lagging follower misses before it catches up.
const LAG: usize = 15 * BATCH;

fn log_replication(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("log_replication");
    for case in Case::ALL {
        let cluster = Groups::new(case.groups, || Cluster::new(case)).expect("healthy nodes elect a leader");
        bench(&mut group, case.to_string(), case, cluster);
    }
    let case = Case::of(BATCH, 256);
    let lagging = ClusterWithLaggingFollower(Cluster::new(case).expect("healthy nodes elect a leader"));
    // One iteration is a full cycle of falling behind and catching up.
    let cycle = Case { batch: LAG + BATCH, ..case };
    bench(&mut group, format!("{case} lag={LAG}"), cycle, lagging);
    group.finish();
}

fn bench(group: &mut BenchmarkGroup<'_, WallTime>, name: String, case: Case, mut cluster: impl Lockstep) {
    case.prepare(&mut cluster).expect("healthy nodes commit");
    group.throughput(Throughput::Elements(case.batch as u64));
    group.bench_function(name, |bencher| {
        bencher.iter_custom(|batches| {
            let batches = usize::try_from(batches).expect("the iteration count fits in usize");
            case.time(&mut cluster, batches).expect("healthy nodes commit")
        });
    });
}

/// Drops messages to one follower for [`LAG`] entries. The follower then rejects the next append, and the
/// leader retransmits the entries from storage.
struct ClusterWithLaggingFollower(Cluster);

impl Lockstep for ClusterWithLaggingFollower {
    fn commit(&mut self, entries: usize, payload: &[u8]) -> Result<(), Failure> {
        for _ in 0..LAG / BATCH {
            self.0.commit_through(BATCH, payload, |messages| messages.retain(|it| it.to != NodeId(3)))?;
        }
        self.0.commit(entries - LAG, payload)
    }

    fn compact(&mut self, keep: u64) -> Result<(), Failure> {
        self.0.compact(keep)
    }

    fn lend_to(&mut self, next: &mut Self) {
        self.0.lend_to(&mut next.0);
    }

    fn applied(&self) -> Vec<Applied> {
        self.0.applied()
    }
}

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    log_replication(&mut criterion);
    criterion.final_summary();
}
