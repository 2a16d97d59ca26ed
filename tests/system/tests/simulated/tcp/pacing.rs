//! Tests that requests, replies and downloads between servers do not starve heartbeats on the same link.

use std::{array, io};

use quorate::LocalGroup;

use super::*;

/// This takes 2.4 s on a [`slow`] link, which is longer than any election timeout.
const BYTES: usize = 3_000_000;

fn slow() -> Link {
    Link { bytes_per_second: 10_000_000 / 8, ..fast() }
}

fn fast() -> Link {
    Link { bytes_per_second: 1_000_000_000 / 8, buffer_bytes: 4 << 20, ..Link::default() }
}

/// Three servers, and a group whose only replica is on the second.
struct Cluster {
    servers: [ServerProcess<Words>; 3],
    /// The group, as the first server sees it.
    orders: LocalGroup<Words>,
}

impl Cluster {
    /// `leader` leads the main group, so its heartbeats share the link with what it sends.
    fn start(link: Link, leader: &str) -> Self {
        os().set_default_link(link);
        let servers = cluster_on_machines::<Words>(|builder| builder);
        let starts = servers.each_ref().map(|server| {
            server
                .spawn(|server| server.group("orders").on([ON_MACHINES[1]]).start(Words::default()).unwrap())
        });
        let [orders, _, _] = starts.map(|start| start.join().unwrap());
        admin(&ON_MACHINES).group("main").transfer(leader).wait(10 * SECOND).unwrap();
        Self { servers, orders: orders.with_timeout(30 * SECOND) }
    }

    fn add_large_word(&self) {
        let orders = self.orders.clone();
        self.servers[0].run(move |_| orders.call(add(&"x".repeat(BYTES)))).unwrap();
    }

    fn pre_votes(&self) -> [u64; 3] {
        self.servers.each_ref().map(|it| it.run(|server| server.status().unwrap().core.elections.pre_votes))
    }

    /// Checks that `transfer` causes no election, and still uses most of a slow link.
    fn check(&self, transfer: impl FnOnce()) {
        let before = self.pre_votes();
        takes(2400 * MILLISECOND..3 * SECOND, transfer);
        assert_eq!(self.pre_votes(), before);
    }
}

#[test]
fn large_command_of_a_server_without_a_replica_causes_no_election() {
    simulate(|| {
        let cluster = Cluster::start(slow(), "n1");
        cluster.check(|| cluster.add_large_word());
    });
}

#[test]
fn forwarded_command_of_a_client_causes_no_election() {
    simulate(|| {
        let cluster = Cluster::start(slow(), "n1");
        let own = host(NodeId(9));
        os().set_link(own, host(N1), fast());
        os().block(own, host(N2));
        os().block(own, host(N3));
        let process = machine(9).start_process("client");
        let connect = || {
            let orders = client::<Words>(&ON_MACHINES[..1]).group::<Words>("orders");
            orders.call(add("small")).unwrap();
            orders
        };
        let orders = process.spawn("connect", connect).join().unwrap();
        let call = move || orders.call(add(&"x".repeat(BYTES)));
        cluster.check(|| assert_eq!(process.spawn("call", call).join().unwrap(), Ok(1)));
    });
}

#[test]
fn large_reply_to_a_server_causes_no_election() {
    simulate(|| {
        let cluster = Cluster::start(slow(), "n2");
        cluster.add_large_word();
        let orders = cluster.orders.clone();
        let read = move |_: &_| orders.read(|words| words.counts.len());
        cluster.check(|| assert_eq!(cluster.servers[0].run(read), Ok(1)));
    });
}

#[test]
fn download_for_a_backup_causes_no_election() {
    simulate(|| {
        let cluster = Cluster::start(slow(), "n2");
        cluster.add_large_word();
        cluster.check(|| {
            cluster.servers[0].run(|server| server.admin().backup("/backup").wait(30 * SECOND)).unwrap();
        });
    });
}

#[test]
fn window_resets_after_idle_period() {
    simulate(|| {
        let cluster = Cluster::start(fast(), "n1");
        for _ in 0..5 {
            cluster.add_large_word();
        }
        os().set_default_link(slow());
        sleep(2 * SECOND);
        cluster.check(|| cluster.add_large_word());
    });
}

#[test]
fn window_grows_on_a_fast_link_between_regions() {
    simulate(|| {
        let latency = 50 * MILLISECOND;
        let cluster = Cluster::start(Link { min_latency: latency, max_latency: latency, ..fast() }, "n1");
        // With the smallest window, each command would take 180 round trips.
        takes(Duration::ZERO..2 * SECOND, || cluster.add_large_word());
        takes(Duration::ZERO..8 * latency, || cluster.add_large_word());
    });
}

#[test]
fn concurrent_transfers_in_both_directions_cause_no_election() {
    simulate(|| {
        let cluster = Cluster::start(slow(), "n2");
        cluster.add_large_word();
        let before = cluster.pre_votes();
        let backups: [_; 12] = array::from_fn(|number| {
            // Each begins while the others keep the link busy.
            sleep(SECOND);
            cluster.servers[0]
                .spawn(move |server| server.admin().backup(format!("/{number}")).wait(60 * SECOND))
        });
        takes(Duration::ZERO..SECOND / 2, || {
            cluster.servers[0].run(|server| server.call(add("small"))).unwrap()
        });
        let orders = cluster.orders.with_timeout(60 * SECOND);
        let read = cluster.servers[0].spawn(move |_| orders.read(|words| words.counts.len()));
        cluster.add_large_word();
        assert_eq!(read.join().unwrap(), Ok(1));
        for backup in backups {
            backup.join().unwrap().unwrap();
        }
        assert_eq!(cluster.pre_votes(), before);
    });
}

#[test]
fn command_arrives_once_although_its_probes_are_lost() {
    simulate(|| {
        let cluster = Cluster::start(slow(), "n1");
        let orders = cluster.orders.clone();
        let call = cluster.servers[0].spawn(move |_| orders.call(add(&"x".repeat(BYTES))));
        sleep(SECOND);
        os().block(host(N2), host(N1));
        sleep(5 * SECOND);
        os().unblock(host(N2), host(N1));
        assert_eq!(call.join().unwrap(), Ok(1));
    });
}

/// This is a limit that the guide lists.
#[test]
fn request_waits_behind_a_large_one_whose_call_has_timed_out() {
    simulate(|| {
        let Cluster { servers, orders } = Cluster::start(slow(), "n1");
        servers[0].run(move |_| {
            orders.with_timeout(SECOND).call(add(&"x".repeat(BYTES))).unwrap_err();
            takes(SECOND..2 * SECOND, || orders.call(add("small")).unwrap());
        });
    });
}

#[test]
fn window_grows_again_after_the_latency_of_a_busy_link_has_grown() {
    simulate(|| {
        let cluster = Cluster::start(fast(), "n1");
        cluster.add_large_word();
        let latency = 60 * MILLISECOND;
        os().set_default_link(Link { min_latency: latency, max_latency: latency, ..fast() });
        // The window shrinks meanwhile, until the delay is accepted.
        for _ in 0..5 {
            cluster.add_large_word();
        }
        takes(Duration::ZERO..SECOND, || cluster.add_large_word());
    });
}

/// This is a limit that the guide lists.
#[test]
fn large_window_delays_heartbeats_if_a_busy_link_becomes_slow() {
    simulate(|| {
        let cluster = Cluster::start(fast(), "n1");
        cluster.add_large_word();
        let before = cluster.pre_votes();
        os().set_default_link(slow());
        cluster.add_large_word();
        assert_ne!(cluster.pre_votes(), before);
    });
}

#[test]
fn backup_to_a_file_starts_again_if_its_download_fails() {
    simulate(|| {
        let cluster = Cluster::start(slow(), "n1");
        cluster.add_large_word();
        let backup = cluster.servers[0].spawn(|server| server.admin().backup("/backup").wait(60 * SECOND));
        sleep(SECOND);
        os().reset_connections(host(N1), host(N2));
        backup.join().unwrap().unwrap();
    });
}

/// This is a limit that the guide lists.
#[test]
fn backup_to_a_stream_fails_with_its_download() {
    simulate(|| {
        let cluster = Cluster::start(slow(), "n1");
        cluster.add_large_word();
        let backup =
            cluster.servers[0].spawn(|server| server.admin().backup_to(io::sink()).wait(60 * SECOND));
        sleep(SECOND);
        os().reset_connections(host(N1), host(N2));
        takes(Duration::ZERO..SECOND, || backup.join().unwrap().unwrap_err());
    });
}
