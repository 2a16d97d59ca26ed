//! Tests the multi-group workload.

use quorate_core_benches::{
    groups::Groups,
    lockstep::{Applied, Case, Cluster, Lockstep},
};

#[test]
fn batches_rotate_across_groups() {
    let mut groups = Groups::new(3, || Cluster::new(Case::of(2, 4))).unwrap();
    for _ in 0..6 {
        groups.commit(2, b"four").unwrap();
    }
    assert!(groups.groups().iter().all(|group| group.applied()[0].entries == 4));
    assert_eq!(groups.applied(), [Applied { entries: 12, bytes: 48 }; 3]);
}
