//! Tests that leadership moves to the highest-priority servers.

use quorate::{NodeId, Server};

use crate::support::*;

fn cluster_of(priorities: [u32; 3]) -> [Server<Words>; 3] {
    let addresses = addresses::<3>();
    let builder = |at: usize| server(&addresses[at]).cluster(&addresses).leader_priority(priorities[at]);
    start([0, 1, 2].map(builder)).map(Result::unwrap)
}

fn term(server: &Server<Words>) -> u64 {
    server.server_status().main.term.0
}

#[test]
fn manual_transfer_warns_and_leadership_returns() {
    simulate(|| {
        let servers = cluster_of([0, 0, 7]);
        assert_eq!(servers[2].server_status().priority, 7);
        wait_until("the preferred server leads", || leads(&servers[2]));
        // The warning needs the priorities, which reach the metadata after the first election.
        sleep(2 * SECOND);
        servers[0].admin().group("main").transfer("n2").wait(TIMEOUT).unwrap();
        let events = servers[0].server_status().events;
        assert!(events.iter().any(|event| event.text.contains("leadership will return")), "{events:?}");
        sleep(4 * SECOND);
        assert!(leads(&servers[1]));
        wait_until("leadership has returned", || leads(&servers[2]));
    });
}

#[test]
fn equal_priorities_change_nothing() {
    simulate(|| {
        let servers = cluster_of([3; 3]);
        let leader = &servers[leader(&servers)];
        let before = term(leader);
        sleep(20 * SECOND);
        assert_eq!(term(leader), before);
    });
}

#[test]
fn stopping_leader_transfers_to_next_priority() {
    for (priorities, successor) in [([2, 1, 0], 1), ([2, 0, 1], 2)] {
        simulate(|| {
            let servers = cluster_of(priorities);
            sleep(TIMEOUT);
            assert!(leads(&servers[0]));
            let before = term(&servers[0]);
            servers[0].clone().stop().unwrap();
            sleep(SECOND);
            assert!(leads(&servers[successor]));
            assert_eq!(term(&servers[successor]), before + 1);
        });
    }
}

#[test]
fn leadership_does_not_follow_a_server_that_keeps_crashing() {
    simulate(|| {
        let [other, _third, mut preferred] = cluster_on_machines::<Words>(|builder| builder);
        let mut terms = Vec::new();
        for _ in 0..10 {
            let machine = preferred.process.machine();
            preferred.process.kill();
            // Dropping the handle of a killed server can take seconds, which must not add to the next uptime.
            drop(preferred);
            sleep(2 * SECOND);
            preferred =
                start_on_machine(&machine, |builder| builder.leader_priority(1)).join().unwrap().unwrap();
            sleep(15 * SECOND);
            terms.push(other.run(term));
        }
        // Each of the others tries it after 5 and after 10 seconds.
        assert!(terms[0] < terms[4] && terms[4] == terms[9], "{terms:?}");
        wait_until("it leads when it stays up", || preferred.run(leads));
    });
}

#[test]
fn failed_leader_meets_the_backoff_despite_a_long_uptime() {
    simulate(|| {
        let start = |number| {
            start_on_machine::<Words>(&machine(number), move |it| {
                it.cluster(ON_MACHINES).leader_priority((number == 3).into())
            })
        };
        let [one, two, preferred] = [1, 2, 3].map(start).map(|start| start.join().unwrap().unwrap());
        sleep(3 * TIMEOUT);
        assert!(preferred.run(leads));
        preferred.process.pause();
        wait_until("another server leads", || one.run(leads) || two.run(leads));
        preferred.process.resume();
        sleep(4 * SECOND);
        assert!(!preferred.run(leads));
        wait_until("leadership has returned", || preferred.run(leads));
    });
}

#[test]
fn hung_preferred_server_yields_leadership_until_recovered() {
    simulate(|| {
        let servers = cluster_of([0, 0, 1]);
        wait_until("the preferred server leads", || leads(&servers[2]));
        let preferred = servers[2].clone().with_timeout(60 * SECOND);
        let hang = spawn(move || drop(preferred.read(|_| sleep(40 * SECOND))));
        within(20 * SECOND, "it has handed over", || servers[..2].iter().position(leads));
        sleep(SECOND);
        let before = term(&servers[0]);
        hang();
        assert_eq!(term(&servers[0]), before);
        within(20 * SECOND, "leadership has returned", || leads(&servers[2]).then_some(()));
    });
}

#[test]
fn named_groups_are_led_and_balanced_by_the_preferred_servers() {
    simulate(|| {
        let servers = cluster_of([0, 1, 1]);
        let names = ["a", "b", "c", "d", "e", "f"];
        let _groups = names.map(|name| servers.each_ref().map(|server| start_on(server, name)));
        let admin = servers[0].admin();
        let counts = || {
            let groups = admin.groups().unwrap();
            [1, 2, 3].map(|id| groups.iter().filter(|group| group.leader == Some(NodeId(id))).count())
        };
        sleep(TIMEOUT);
        assert_eq!(counts()[0], 0);
        for name in names {
            admin.group(name).transfer("n2").wait(TIMEOUT).unwrap();
        }
        sleep(SECOND);
        admin.balance_leaders().wait(TIMEOUT).unwrap();
        sleep(SECOND);
        assert_eq!(counts(), [0, 3, 3]);
    });
}

#[test]
fn preferred_server_that_reaches_only_the_leader_causes_no_election() {
    simulate(|| {
        let machines = [1, 2, 3, 4, 5].map(machine);
        let addresses = machines.each_ref().map(|machine| format!("{}:7000", machine.host()));
        let start = |at: usize| {
            let addresses = addresses.clone();
            start_on_machine::<Words>(&machines[at], move |it| {
                it.cluster(addresses).leader_priority((at == 0).into())
            })
        };
        let servers = [0, 1, 2, 3, 4].map(start).map(|start| start.join().unwrap().unwrap());
        admin(&addresses).group("main").transfer("n2").wait(TIMEOUT).unwrap();
        for other in &machines[2..] {
            os().block(machines[0].host(), other.host());
            os().block(other.host(), machines[0].host());
        }
        // A silent connection counts as working until its timeout.
        sleep(15 * SECOND);
        admin(&addresses).group("main").transfer("n2").wait(TIMEOUT).unwrap();
        let before = servers[1].run(term);
        sleep(30 * SECOND);
        assert_eq!(servers[1].run(term), before);
    });
}
