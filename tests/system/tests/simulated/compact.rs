//! Tests `Admin::compact`.

use std::collections::BTreeMap;

use quorate::{Replicated, Server};
use serde::{Deserialize, Serialize};

use crate::support::*;

const SEGMENT_BYTES: u64 = 64 << 10;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Values(BTreeMap<u32, String>);

impl Replicated for Values {
    type Command = (u32, String);
    type Reply = ();
    type Query = ();
    type Answer = usize;

    fn apply(&mut self, (key, value): (u32, String)) {
        self.0.insert(key, value);
    }

    fn query(&self, (): ()) -> usize {
        self.0.values().map(String::len).sum()
    }
}

fn start_values(
    address: &str,
    all: &[String; 3],
    compact_after_bytes: usize,
) -> impl FnOnce() -> Server<Values> + use<> {
    let builder = server(address).cluster(all).configure(|config| {
        config.disk.segment_bytes = SEGMENT_BYTES;
        config.node.compact_after_bytes = compact_after_bytes;
    });
    spawn(move || builder.start(Values::default()).unwrap())
}

fn log_bytes(address: &str) -> u64 {
    files::contents(&directory(address).join("log")).values().map(|file| file.len() as u64).sum()
}

#[test]
fn overwritten_values_free_their_space_with_and_without_automatic_snapshots() {
    for compact_after_bytes in [1 << 20, usize::MAX] {
        simulate(|| {
            let addresses = addresses();
            let [first, second, third] = addresses
                .each_ref()
                .map(|it| start_values(it, &addresses, compact_after_bytes))
                .map(|it| it());
            let groups =
                [&first, &second, &third].map(|it| it.group("idle").start(Values::default()).unwrap());
            groups[0].call((0, "pins the first segment".to_owned())).unwrap();
            let fill = |size| (0..200).for_each(|key| first.call((key, "x".repeat(size))).unwrap());
            fill(20_000);
            third.stop().unwrap();
            drop((third, groups));
            fill(1);
            sleep(20 * SECOND);

            assert!(log_bytes(&addresses[0]) > 3_000_000);
            let compacted = admin(&addresses).compact().unwrap();
            assert_eq!(compacted.iter().filter(|it| it.error.is_some()).count(), 1, "{compacted:?}");
            for address in &addresses[..2] {
                assert!(log_bytes(address) < 12 * SEGMENT_BYTES, "{} bytes", log_bytes(address));
            }
            let third = start_values(&addresses[2], &addresses, compact_after_bytes)();
            assert_eq!(third.read(|values| values.query(())), Ok(200), "a lagging follower gets a snapshot");
        });
    }
}

#[test]
fn operations_that_need_a_log_entry_name_a_full_disk() {
    simulate(|| {
        let servers = cluster_on_machines::<Words>(|builder| builder);
        servers[0].run(|server| drop(start_on(server, "orders")));
        let set_capacity = |bytes| {
            for server in &servers {
                server.process.machine().disk().set_capacity(bytes);
            }
        };
        set_capacity(Some(0));
        let client = client::<Words>(&ON_MACHINES);
        wait_until("commands are rejected", || client.call(add(&"x".repeat(3_000))).is_err());

        let admin = admin(&ON_MACHINES);
        for compaction in admin.compact().unwrap() {
            let error = compaction.error.unwrap();
            assert!(error.contains("the disk is full") && !error.contains("no leader"), "{error}");
        }
        let mut removal = admin.group("orders").remove();
        assert_contains(&removal.wait(5 * SECOND).unwrap_err(), "the disk is full");

        set_capacity(None);
        removal.wait(60 * SECOND).unwrap();
        wait_until("compaction succeeds", || admin.compact().unwrap().iter().all(|it| it.error.is_none()));
    });
}
