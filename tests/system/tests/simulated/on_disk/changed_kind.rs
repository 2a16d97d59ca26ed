//! Tests applications that change a group between an on-disk and an in-memory state machine.

use super::*;
use crate::support::log::Log;

/// Numbers of commands that leave the log whole, and that compact it.
const COUNTS: [u64; 2] = [1, 100];

fn write<S: state::State<Command = Command>>(group: &LocalGroup<S>, count: u64) {
    for _ in 0..count {
        group.call(add("word")).map(drop).unwrap();
    }
    sleep(5 * SECOND);
}

#[test]
fn in_memory_state_for_an_on_disk_group_is_rejected_with_the_cause() {
    for count in COUNTS {
        simulate(|| {
            let [address] = addresses();
            let old = start(builder(&address));
            write(&old, count);
            write(&group(&old, "orders"), count);
            drop(old);

            let log = Log::default();
            let error = start_error(server(&address).logger(log.logger()));
            assert_contains(&error, "has an on-disk state machine");
            assert!(!log.text().contains("corrupt"), "{}", log.text());

            let restarted = start(builder(&address));
            assert_eq!(restarted.read(written), Ok(count));
            let error = restarted.group("orders").start(Words::default()).unwrap_err();
            assert_contains(&error, "has an on-disk state machine");
            assert_eq!(group(&restarted, "orders").read(written), Ok(count));
        });
    }
}

#[test]
fn in_memory_state_on_one_of_three_servers_leaves_its_data_intact() {
    simulate(|| {
        let addresses = addresses();
        let servers = cluster(&addresses);
        write(&servers[0], 100);
        servers[2].stop().unwrap();
        assert_contains(&start_error(server(&addresses[2])), "has an on-disk state machine");
        drop(servers);
        let local = start(builder(&addresses[2])).with_consistency(quorate::Consistency::Local);
        assert_eq!(local.read(written), Ok(100));
    });
}
