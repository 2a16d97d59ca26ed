//! Tests that a server fully processes a request even if no tick follows.

use std::time::Duration;

use quorate::LeadershipChange;

use crate::support::*;

/// A tick so long that a request which waits for one fails its test.
const LONG_TICK: Duration = Duration::from_secs(20);

#[test]
fn watch_on_a_follower_and_a_new_epoch_wait_for_no_tick() {
    simulate(|| {
        let addresses = addresses::<3>();
        let builder = |address: &String| {
            let builder = server::<Words>(address).cluster(&addresses).timeout(60 * LONG_TICK);
            builder.configure(|config| config.node.tick = LONG_TICK)
        };
        let servers = start(addresses.each_ref().map(builder)).map(Result::unwrap);
        let at = within(60 * LONG_TICK, "a server leads", || {
            sleep(SECOND);
            servers.iter().position(leads)
        });
        sleep(SECOND);
        let [leader, follower] = [&servers[at], &servers[(at + 1) % 3]];
        takes(Duration::ZERO..SECOND, || {
            for seen in [0, 2, 4] {
                let mut watch = follower.watch_async(count("b"), &seen);
                sleep(10 * MILLISECOND);
                for word in ["b", "a", "b"] {
                    leader.call(add(word)).unwrap();
                }
                assert!(watch.wait(SECOND).unwrap() > seen);
            }
        });

        // Each tick's heartbeats renew the guard, so the first tick after the new epoch must use it.
        let mut changes = leader.leadership();
        let mut started_epoch = || match changes.try_next()? {
            LeadershipChange::Started(guard) => Some(guard.token().epoch),
            LeadershipChange::Ended(_) => None,
        };
        within(15 * LONG_TICK, "it has a guard", &mut started_epoch);
        let epoch = takes(Duration::ZERO..SECOND, || leader.begin_epoch(0).unwrap());
        assert_eq!(within(LONG_TICK + SECOND, "it has a new guard", started_epoch), epoch);
    });
}
