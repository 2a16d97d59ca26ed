//! Tests the guide's recipe for two data centers and a tiebreaker, with a round trip of 30 ms between sites.

use std::time::Duration;

use quorate::{Client, LocalGroup, Server, consensus::StateRole, node::NodeStatus};
use quorate_simulator::os::{Link, Machine};

use crate::support::*;

const ROUND_TRIP: Duration = Duration::from_millis(30);
const GROUPS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The site of each server, in the order of the node IDs. `T` is the tiebreaker. The highest ID campaigns first.
const LAYOUTS: [&str; 4] = ["ABT", "TAB", "AABBT", "ATBAB"];

struct Member {
    site: char,
    machine: Machine,
    server: ServerProcess,
    groups: Vec<LocalGroup<Words>>,
}

impl Member {
    /// Returns the status in the main group and in each named group.
    fn statuses(&self) -> Vec<NodeStatus> {
        let groups = self.groups.clone();
        self.server.run(move |server| {
            let named = groups.iter().map(LocalGroup::status);
            [server.status()].into_iter().chain(named).flatten().collect()
        })
    }

    fn groups_led(&self) -> usize {
        self.statuses().iter().filter(|status| status.core.role == StateRole::Leader).count()
    }

    fn elections_won(&self) -> u64 {
        self.statuses().iter().map(|status| status.core.elections.won).sum()
    }
}

struct Sites {
    members: Vec<Member>,
    client: Client<Words>,
}

impl Sites {
    fn start(layout: &str) -> Self {
        let machines: Vec<_> = layout.chars().zip(1..).map(|(site, at)| (site, machine(at))).collect();
        let far = Link {
            min_latency: ROUND_TRIP / 2,
            max_latency: ROUND_TRIP / 2 + MILLISECOND,
            ..Link::default()
        };
        for (site, from) in &machines {
            for (_, to) in machines.iter().filter(|(other, _)| other != site) {
                os().set_link(from.host(), to.host(), far);
            }
        }
        let addresses: Vec<_> = machines.iter().map(|(_, it)| format!("{}:7000", it.host())).collect();
        let mut starts = Vec::new();
        for (site, machine) in &machines {
            let addresses = addresses.clone();
            let priority = if *site == 'T' { 0 } else { 10 };
            starts.push(start_on_machine(machine, move |it| it.cluster(addresses).leader_priority(priority)));
        }
        let servers: Vec<_> = starts.into_iter().map(|start| start.join().unwrap().unwrap()).collect();
        let start_groups = |server: &Server<Words>| Vec::from(GROUPS.map(|name| start_on(server, name)));
        let groups: Vec<_> = servers.iter().map(|server| server.spawn(start_groups)).collect();
        let mut members = Vec::new();
        for (((site, machine), server), groups) in machines.into_iter().zip(servers).zip(groups) {
            members.push(Member { site, machine, server, groups: groups.join().unwrap() });
        }
        let sites = Self { members, client: client(&addresses) };
        sites.write();
        // Let all logs become equal, and the named groups quiesce.
        sleep(6 * SECOND);
        sites
    }

    /// Commits a command in every group.
    fn write(&self) {
        self.client.call(add("a")).unwrap();
        for name in GROUPS {
            self.client.group::<Words>(name).call(add("a")).unwrap();
        }
    }

    fn at(&self, sites: &str) -> Vec<&Member> {
        self.members.iter().filter(|member| sites.contains(member.site)).collect()
    }

    fn tiebreaker(&self) -> &Member {
        self.at("T")[0]
    }

    fn main_leader(&self) -> &Member {
        self.members.iter().find(|member| member.server.run(leads)).unwrap()
    }

    fn lead_all_groups(&self, sites: &str) -> bool {
        self.at(sites).into_iter().map(Member::groups_led).sum::<usize>() == 1 + GROUPS.len()
    }

    /// Returns the sum of the terms of all groups.
    fn terms(&self, site: &str) -> u64 {
        self.at(site)[0].statuses().iter().map(|status| status.core.hard_state.term.0).sum()
    }

    /// Drops all packets between the sites `one` and the sites `other`.
    fn cut(&self, one: &str, other: &str) {
        for one in self.at(one) {
            for other in self.at(other) {
                cut(one, other);
            }
        }
    }

    /// Commits a command in every group through a server at `site`.
    fn write_at(&self, site: &str) {
        let member = self.at(site)[0];
        let groups = member.groups.clone();
        member.server.run(move |server| {
            server.call(add("a")).unwrap();
            for group in groups {
                group.call(add("a")).unwrap();
            }
        });
    }

    /// Returns the data center of the main group's leader, and the other one.
    fn active_and_standby(&self) -> (&'static str, &'static str) {
        if self.main_leader().site == 'A' { ("A", "B") } else { ("B", "A") }
    }

    /// Kills the main group's leader, and returns the time until another server leads.
    fn time_failover(&self) -> Duration {
        let leader = self.main_leader();
        let others: Vec<_> =
            self.members.iter().filter(|it| it.machine.host() != leader.machine.host()).collect();
        let begin = Instant::now();
        leader.server.process.kill();
        wait_until("another server leads", || others.iter().any(|it| it.server.run(leads)));
        begin.elapsed()
    }
}

fn cut(one: &Member, other: &Member) {
    os().block(one.machine.host(), other.machine.host());
    os().block(other.machine.host(), one.machine.host());
}

fn in_each_layout(test: impl Fn(&Sites)) {
    for layout in LAYOUTS {
        println!("layout {layout}");
        simulate(|| test(&Sites::start(layout)));
    }
}

#[test]
fn tiebreaker_wins_no_first_election() {
    in_each_layout(|sites| {
        assert_eq!(sites.tiebreaker().elections_won(), 0);
        assert!(sites.lead_all_groups("AB"));
    });
}

#[test]
fn killed_leader_is_replaced_as_fast_as_without_priorities() {
    for layout in LAYOUTS {
        simulate(|| {
            let sites = Sites::start(layout);
            // Of five voters, the next in turn must first receive the tiebreaker's request.
            let veto = if layout == "AABBT" { ROUND_TRIP / 2 } else { Duration::ZERO };
            // Without priorities, detecting the failure takes one and a half round trips, and the election two.
            assert_between(sites.time_failover(), Duration::ZERO, 4 * ROUND_TRIP + veto);
            sites.write();
            assert_eq!(sites.tiebreaker().elections_won(), 0, "{layout}");
        });
    }
}

/// The ways in which a site fails: its processes exit, or it goes silent.
const SITE_FAILURES: [fn(&Sites, &str); 2] = [
    |sites, site| sites.at(site).iter().for_each(|member| member.server.process.kill()),
    |sites, site| sites.cut(site, "ABT".replace(site, "").as_str()),
];

#[test]
fn other_data_center_takes_over_from_a_failed_one() {
    for fail in SITE_FAILURES {
        in_each_layout(|sites| {
            let (active, standby) = sites.active_and_standby();
            fail(sites, active);
            within(2 * SECOND, "the other data center leads", || {
                sites.lead_all_groups(standby).then_some(())
            });
            sites.write_at(standby);
            assert_eq!(sites.tiebreaker().elections_won(), 0);
        });
    }
}

#[test]
fn failure_of_the_tiebreaker_or_its_links_causes_no_election() {
    in_each_layout(|sites| {
        let before = sites.terms("A");
        for unreachable in ["A", "B", "AB"] {
            sites.cut("T", unreachable);
            for _ in 0..2 {
                sleep(2 * SECOND);
                sites.write_at("A");
            }
            os().unblock_all();
            sleep(3 * SECOND);
            assert_eq!(sites.terms("A"), before, "{unreachable}");
        }
    });
}

#[test]
fn leaders_stay_when_the_link_between_the_data_centers_fails() {
    in_each_layout(|sites| {
        let before = sites.terms("T");
        sites.cut("A", "B");
        for _ in 0..4 {
            sleep(2 * SECOND);
            sites.write();
        }
        assert_eq!(sites.terms("T"), before);
    });
}

#[test]
fn tiebreaker_with_the_newest_entries_transfers_leadership_promptly() {
    for fail in SITE_FAILURES {
        in_each_layout(|sites| {
            let (active, standby) = sites.active_and_standby();
            sites.cut("A", "B");
            sites.at(active)[0].server.run(|server| server.call(add("last")).unwrap());
            fail(sites, active);
            wait_until("the tiebreaker leads", || sites.tiebreaker().server.run(leads));
            within(2 * SECOND, "it has transferred", || sites.lead_all_groups(standby).then_some(()));
            assert_eq!(sites.client.query(count("last")), Ok(1));
        });
    }
}

#[test]
fn stuck_leader_does_not_leave_the_leadership_with_the_tiebreaker() {
    in_each_layout(|sites| {
        let leader = sites.main_leader();
        let _stuck = leader.server.spawn(|server| drop(server.read(|_| sleep(20 * SECOND))));
        let others = sites.members.iter().filter(|it| it.machine.host() != leader.machine.host());
        let others: Vec<_> = others.collect();
        wait_until("another server leads", || others.iter().any(|it| it.server.run(leads)));
        within(2 * SECOND, "a preferred server leads", || {
            others.iter().any(|it| it.site != 'T' && it.server.run(leads)).then_some(())
        });
    });
}

#[test]
fn tiebreaker_leads_if_the_others_reach_only_the_tiebreaker() {
    simulate(|| {
        let sites = Sites::start("AABBT");
        let preferred = sites.at("AB");
        for (at, one) in preferred.iter().enumerate() {
            for other in &preferred[..at] {
                cut(one, other);
            }
        }
        within(5 * SECOND, "the tiebreaker leads", || sites.lead_all_groups("T").then_some(()));
        sites.write_at("B");
    });
}

#[test]
fn preferred_server_with_a_stuck_state_machine_does_not_veto() {
    simulate(|| {
        let sites = Sites::start("ABT");
        let (_, standby) = sites.active_and_standby();
        let _stuck = sites.at(standby)[0].server.spawn(|server| {
            drop(server.with_follower_reads().read(|_| sleep(20 * SECOND)));
        });
        sleep(4 * SECOND);
        assert_between(sites.time_failover(), Duration::ZERO, 5 * ROUND_TRIP);
        assert!(sites.tiebreaker().server.run(leads));
        sites.client.call(add("a")).unwrap();
    });
}
