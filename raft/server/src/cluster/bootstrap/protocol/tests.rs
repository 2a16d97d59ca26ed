//! Bootstrap tests: no matter which messages or data are lost, at most one cluster is created.

use rand::{RngExt as _, SeedableRng};
use rand_pcg::Pcg64;

use super::*;
use crate::metadata::ServerId;

fn member(number: usize, dir_id: u64) -> InitialMember {
    InitialMember { address: format!("s{number}"), dir_id, created_ms: 7 }
}

fn addresses(count: usize) -> BTreeSet<String> {
    (0..count).map(|number| format!("s{number}")).collect()
}

fn empty() -> InitialState {
    InitialState::InMemory("".into())
}

fn bootstrap(count: usize, number: usize) -> Bootstrap {
    Bootstrap::new(member(number, 10 + number as u64), addresses(count), empty(), None).unwrap()
}

#[test]
fn single_server_bootstraps_at_once() {
    let mut alone = bootstrap(1, 0);
    let Step::Prepare(members) = alone.step() else { panic!() };
    alone.prepare(members.clone());
    assert_eq!(alone.step(), Step::Begin(members.clone()));
    assert_eq!(members.node_of(10), Some(ServerId(1)));
}

/// Every server persists its cluster ID, so all library versions must compute the same ID.
#[test]
fn cluster_id_is_stable_across_versions_and_member_order() {
    let members = InitialMembers::new([member(1, 2), member(0, u64::MAX)]).unwrap();
    assert_eq!(
        members.cluster(),
        InitialMembers::new([member(0, u64::MAX), member(1, 2)]).unwrap().cluster()
    );
    assert_eq!(members.cluster(), 9_711_861_174_736_712_724);
    assert_eq!(InitialMembers::new([member(1, 1), member(1, 2)]), None, "two servers at one address");
}

#[test]
fn inconsistent_initial_members_get_errors_with_advice() {
    let mut one = bootstrap(3, 0);
    let proposed = |member, addresses| BootstrapState::Proposed {
        member,
        addresses,
        initial_state: empty(),
        has_given_up: false,
    };
    let told = |error: Result<(), ListMismatch>| error.unwrap_err().to_string();
    let differ = told(one.receive("s1", proposed(member(1, 11), addresses(4))));
    assert!(differ.contains("has a different server list"), "{differ}");
    let other = told(one.receive("s2", proposed(member(1, 11), addresses(3))));
    assert!(other.contains("advertises the address s1;"), "{other}");
    // The others created a cluster with this server's previous directory ID.
    let earlier = InitialMembers::new([member(0, 99), member(1, 11), member(2, 12)]).unwrap();
    let mut late = bootstrap(3, 0);
    late.receive("s1", BootstrapState::Created(earlier, Some(empty()))).unwrap();
    assert_eq!(late.step(), Step::Join("s1".to_owned()));
    one.receive("s1", BootstrapState::Joining).unwrap();
    one.receive("s2", BootstrapState::Joining).unwrap();
    assert!(one.failure().unwrap().to_string().contains("is waiting to join"));
}

#[test]
fn emptied_member_waits_until_peers_know_whether_the_cluster_exists() {
    let earlier = InitialMembers::new([member(0, 99), member(1, 11), member(2, 12)]).unwrap();
    let mut emptied = bootstrap(3, 0);
    let prepared_state = |has_given_up| BootstrapState::Prepared {
        members: earlier.clone(),
        initial_state: empty(),
        has_given_up,
    };
    emptied.receive("s1", prepared_state(true)).unwrap();
    assert!(emptied.failure().is_none() && emptied.step() == Step::Ask);
    assert_eq!(emptied.pending().count(), 2, "the others may have created the cluster");
    emptied.receive("s2", BootstrapState::Created(earlier.clone(), Some(empty()))).unwrap();
    assert_eq!(emptied.step(), Step::Join("s2".to_owned()));

    // A prepared server learns that the cluster exists without help from the wiped server.
    let mut prepared = Bootstrap::new(member(1, 11), addresses(3), empty(), Some(earlier.clone())).unwrap();
    prepared.receive("s2", prepared_state(false)).unwrap();
    let proposed = BootstrapState::Proposed {
        member: member(0, 10),
        addresses: addresses(3),
        initial_state: empty(),
        has_given_up: true,
    };
    prepared.receive("s0", proposed).unwrap();
    assert!(prepared.has_given_up() && prepared.failure().is_none() && prepared.pending().count() == 2);
    prepared.receive("s2", BootstrapState::Created(earlier.clone(), Some(empty()))).unwrap();
    assert!(prepared.failure().is_none() && prepared.step() == Step::Begin(earlier));
}

/// A server and the data on its disk.
struct Simulated {
    number: usize,
    dir_id: u64,
    prepared: Option<(InitialMembers, InitialState)>,
    begun: Option<(InitialMembers, InitialState)>,
    /// `None` while the server is down, or after it has failed with an error.
    process: Option<Bootstrap>,
    is_rejected: bool,
}

impl Simulated {
    fn state(&self) -> Option<BootstrapState> {
        match &self.begun {
            Some((members, state)) => Some(BootstrapState::Created(members.clone(), Some(state.clone()))),
            None => self.process.as_ref().map(Bootstrap::state),
        }
    }

    /// Starts a process. Like a `HashMap`, its initial state has a different encoding each time.
    fn start(&mut self, count: usize, random: &mut Pcg64) {
        let own = member(self.number, self.dir_id);
        let argument = InitialState::InMemory(random.random::<u64>().to_string().into());
        let (prepared, persisted) = self.prepared.clone().unzip();
        self.process = Bootstrap::new(own, addresses(count), persisted.unwrap_or(argument), prepared).ok();
    }

    /// Executes the next step. The process may randomly crash partway through.
    fn step(&mut self, random: &mut Pcg64) {
        let Some(process) = &mut self.process else { return };
        match process.step() {
            Step::Ask => {}
            Step::Join(_) => (self.process, self.is_rejected) = (None, true),
            Step::Prepare(members) => {
                self.prepared = Some((members.clone(), process.initial_state().clone()));
                if random.random_bool(0.1) {
                    self.process = None;
                } else {
                    process.prepare(members);
                }
            }
            Step::Begin(members) => self.begun = Some((members, process.initial_state().clone())),
        }
    }
}

/// Bootstraps a cluster while messages are delayed, processes crash and directories are wiped. Returns each
/// server's final state.
fn simulate(seed: u64, emptied: f64) -> Vec<Simulated> {
    let mut random = Pcg64::seed_from_u64(seed);
    let count = random.random_range(1..=5);
    let mut next_id = 100;
    let mut servers: Vec<_> = (0..count)
        .map(|number| Simulated {
            number,
            dir_id: number as u64,
            prepared: None,
            begun: None,
            process: None,
            is_rejected: false,
        })
        .collect();
    // Messages in flight: receiver, sender and payload.
    let mut in_flight: Vec<(usize, usize, BootstrapState)> = Vec::new();
    for round in 0..600 {
        let is_undisturbed = round > 300;
        let number = random.random_range(0..count);
        let server = &mut servers[number];
        if !is_undisturbed && random.random_bool(emptied) {
            (server.dir_id, next_id) = (next_id, next_id + 1);
            (server.prepared, server.begun, server.process, server.is_rejected) = (None, None, None, false);
        } else if !is_undisturbed && random.random_bool(0.05) {
            server.process = None;
        } else if server.process.is_none() && server.begun.is_none() && !server.is_rejected {
            server.start(count, &mut random);
        }
        let asked = random.random_range(0..count);
        if asked != number
            && let Some(state) = servers[asked].state()
        {
            in_flight.push((number, asked, state));
        }
        if !in_flight.is_empty() && (is_undisturbed || random.random_bool(0.8)) {
            let (to, from, state) = in_flight.swap_remove(random.random_range(0..in_flight.len()));
            if let Some(process) = &mut servers[to].process
                && process.receive(&format!("s{from}"), state).is_err()
            {
                (servers[to].process, servers[to].is_rejected) = (None, true);
            }
        }
        servers.iter_mut().for_each(|server| server.step(&mut random));
    }
    servers
}

#[test]
fn all_servers_bootstrap_the_same_cluster_and_state_despite_crashes() {
    for seed in 0..500 {
        let servers = simulate(seed, 0.0);
        let first = servers[0].begun.as_ref();
        assert!(first.is_some(), "seed {seed}: nothing was created");
        assert!(servers.iter().all(|server| server.begun.as_ref() == first), "seed {seed}");
    }
}

#[test]
fn no_two_clusters_share_a_directory_even_if_directories_are_emptied() {
    let mut created_in_part = 0;
    for seed in 0..5_000 {
        let servers = simulate(seed, 0.02);
        let begun: Vec<_> = servers.iter().filter_map(|server| Some(&server.begun.as_ref()?.0)).collect();
        for (one, other) in begun.iter().flat_map(|one| begun.iter().map(move |other| (one, other))) {
            let shares = one.nodes().any(|(_, member)| other.node_of(member.dir_id).is_some());
            assert!(one == other || !shares, "seed {seed}: two clusters share a directory");
        }
        created_in_part += u32::from(!begun.is_empty() && begun.len() < servers.len());
    }
    assert!(created_in_part > 25, "hardly any directory was emptied after the bootstrap: {created_in_part}");
}

#[test]
fn bootstrap_fails_only_if_no_server_can_create_the_cluster() {
    let members = InitialMembers::new([member(0, 99), member(1, 11), member(2, 12)]).unwrap();
    let prepared = |number| {
        Bootstrap::new(member(number, 10 + number as u64), addresses(3), empty(), Some(members.clone()))
            .unwrap()
    };
    for has_heard_of_lost_store in [false, true] {
        let mut servers = [bootstrap(3, 0), prepared(1), prepared(2)];
        if has_heard_of_lost_store {
            servers[2]
                .receive(
                    "s0",
                    BootstrapState::Prepared {
                        members: members.clone(),
                        initial_state: empty(),
                        has_given_up: false,
                    },
                )
                .unwrap();
        }
        // Only two servers talk at a time.
        for (to, from) in [(0, 1), (1, 0), (2, 0), (0, 2), (1, 2), (2, 1), (0, 1)] {
            let state = servers[from].state();
            servers[to].receive(&format!("s{from}"), state).unwrap();
        }
        let fails = |server: &Bootstrap| {
            server.failure().is_some_and(|error| error.to_string().contains("was emptied"))
        };
        assert_eq!(servers.each_ref().map(fails), [!has_heard_of_lost_store; 3]);
        assert_eq!(servers[2].step() == Step::Begin(members.clone()), has_heard_of_lost_store);
    }
}
