//! `quorate compact`.

use super::*;

#[test]
fn space_is_shown_for_each_server_and_a_missing_one_is_reported() {
    let mut cluster = Cluster::of(3);
    let ran = cluster.run(&["compact"]);
    assert!(ran.code == 0 && ran.output.matches("MiB").count() == 6, "{ran:?}");

    cluster.servers.pop();
    wait_until("the others are compacted", || {
        let ran = cluster.run(&["compact"]);
        assert_eq!(ran.code, 5, "{ran:?}");
        ran.output.matches("is not fully compacted").count() == 1
            && ran.output.contains("it does not respond")
    });
}
