//! Tests that a server without a replica does not flood slow links with retransmitted commands.

use std::array;

use super::*;

const ADDRESSES: [&str; 4] = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000", "10.0.0.4:7000"];
const N4: NodeId = NodeId(4);
const COMMANDS: usize = 8;
/// The time from the beginning of a scenario to its commands.
const DELAY: Duration = SECOND;

/// The fourth server sends large commands to a group on the other three, which the first one leads. Each
/// takes 1.6 s on its link. Returns how many more entries than commands the log gets in this `scenario`.
fn additional_entries(scenario: impl FnOnce(&[ServerProcess<Words>; 4])) -> u64 {
    // Comparisons of the replicas would add entries too.
    let start = |number| {
        start_on_machine::<Words>(&machine(number), |builder| {
            builder.cluster(ADDRESSES).configure(|config| config.verify_interval = None)
        })
    };
    let servers = [1, 2, 3, 4].map(start).map(|start| start.join().unwrap().unwrap());
    for id in [N1, N2, N3] {
        os().set_link(host(N4), host(id), Link { bytes_per_second: 2_500_000 / 8, ..Link::default() });
    }
    let starts = servers.each_ref().map(|server| {
        server.spawn(|server| server.group("orders").on(ON_MACHINES).start(Words::default()).unwrap())
    });
    let [_, _, replica, orders] = starts.map(|start| start.join().unwrap().with_timeout(60 * SECOND));
    transfer_to("n1");
    let call = |word: String| {
        let orders = orders.clone();
        servers[3].spawn(move |_| {
            sleep(DELAY);
            orders.call(add(&word))
        })
    };
    call("first".to_owned()).join().unwrap().unwrap();
    sleep(SECOND);

    let last_index = || replica.status().unwrap().core.last_index.0;
    let before = last_index();
    let calls: [_; COMMANDS] = array::from_fn(|number| call(number.to_string().repeat(500_000)));
    scenario(&servers);
    for call in calls {
        assert_eq!(call.join().unwrap(), Ok(1));
    }
    sleep(30 * SECOND);
    last_index() - before - COMMANDS as u64
}

fn transfer_to(leader: &str) {
    admin(&ADDRESSES).group("orders").transfer(leader).wait(10 * SECOND).unwrap();
}

#[test]
fn commands_stay_with_a_leader_that_is_silent_for_a_moment() {
    simulate(|| {
        let entries = additional_entries(|_| {
            sleep(DELAY + 2 * SECOND);
            os().block(host(N1), host(N4));
            sleep(1500 * MILLISECOND);
            os().unblock(host(N1), host(N4));
        });
        assert_eq!(entries, 0);
    });
}

#[test]
fn commands_fail_over_from_unresponsive_leader() {
    simulate(|| {
        let entries = additional_entries(|_| {
            sleep(DELAY + 2 * SECOND);
            os().block(host(N1), host(N4));
        });
        assert!(entries < COMMANDS as u64 / 2, "{entries} copies");
    });
}

#[test]
fn unsent_commands_go_only_to_the_new_leader() {
    simulate(|| {
        let entries = additional_entries(|_| {
            sleep(DELAY + 2 * SECOND);
            transfer_to("n2");
        });
        assert_eq!(entries, 2, "the new leader's entry, and the command that was on its way");
    });
}

#[test]
fn leader_crash_causes_at_most_one_duplicate() {
    simulate(|| {
        let entries = additional_entries(|servers| {
            sleep(DELAY + 2 * SECOND);
            servers[0].process.kill();
        });
        assert!(entries <= 2, "{entries} entries, including that of the new leader");
    });
}

#[test]
fn late_connection_does_not_carry_commands_that_went_elsewhere() {
    simulate(|| {
        let entries = additional_entries(|_| {
            os().reset_connections(host(N1), host(N4));
            sleep(DELAY / 2);
            os().block(host(N1), host(N4));
            sleep(DELAY);
            os().unblock(host(N1), host(N4));
        });
        assert!(entries <= 1, "{entries} copies");
    });
}
