//! Tests quiescence of idle groups that share three sites.

use quorate_node::{Consistency, leadership::LeadershipChange};

use super::*;

/// Starts groups on three sites, and waits until they quiesce. A site that is silent for `dead_after` counts as dead.
fn quiesced(dead_after: Duration) -> Vec<Nodes> {
    let start =
        |id: u8| (NodeId(id.into()), Site::start(&machine(id), id.into(), &defaults(), Some(dead_after)));
    let sites = [1, 2, 3].map(start);
    let start = |group| {
        let mut nodes = Nodes::new(3);
        (nodes.sites, nodes.group) = (sites.clone().into(), GroupId(group));
        nodes.start_all();
        nodes
    };
    let groups: Vec<_> = (1..=20).map(start).collect();
    wait_until_quiesced(&groups);
    groups
}

fn wait_until_quiesced(groups: &[Nodes]) {
    wait_until("all quiesce", || {
        groups.iter().all(|nodes| nodes.ids().all(|id| nodes.status(id).is_quiesced))
    });
}

/// Closes the connections of a site, and drops its nodes.
fn stop_site(groups: &mut [Nodes], id: NodeId) {
    groups[0].sites[&id].run(|site| site.transport.stop());
    groups.iter_mut().for_each(|nodes| drop(nodes.take(id)));
}

#[test]
fn quiesced_groups_do_not_tick_until_they_are_used() {
    simulate(|| {
        let groups = quiesced(ELECTION_TIMEOUT);
        let ticks = || {
            groups.iter().flat_map(|nodes| nodes.ids().map(|id| nodes.status(id).counters.ticks)).sum::<u64>()
        };
        let before = ticks();
        sleep(4 * ELECTION_TIMEOUT);
        assert_eq!(ticks(), before);
        takes(Duration::ZERO..TICK, || groups.iter().for_each(|nodes| assert_eq!(nodes.apply(N1, "a"), 1)));
        wait_until_quiesced(&groups);
    });
}

#[test]
fn groups_wake_up_when_a_server_dies_and_when_it_comes_back() {
    simulate(|| {
        let mut groups = quiesced(ELECTION_TIMEOUT);
        // The heartbeats of the next process have lower numbers for this long, and must count nevertheless.
        sleep(30 * SECOND);
        stop_site(&mut groups, N2);
        groups.iter().for_each(|nodes| nodes.apply_everywhere("without it"));
        wait_until_quiesced(&groups);
        let site =
            Site::start(&groups[0].sites[&N2].process.machine(), 2, &defaults(), Some(ELECTION_TIMEOUT));
        for nodes in &mut groups {
            nodes.sites.insert(N2, site.clone());
            nodes.start_node(N2);
        }
        for nodes in &groups {
            assert_eq!(nodes.agree()[0], "without it");
            nodes.leader();
        }
        takes(Duration::ZERO..10 * SECOND, || wait_until_quiesced(&groups));
    });
}

#[test]
fn quiesced_groups_elect_leaders_when_the_connections_of_a_server_close() {
    simulate(|| {
        // Only the report of the transport can wake the followers.
        let mut groups = quiesced(Duration::MAX);
        let gone = groups[0].leader();
        stop_site(&mut groups, gone);
        takes(Duration::ZERO..ELECTION_TIMEOUT, || {
            groups.iter().for_each(|nodes| assert_ne!(nodes.leader(), gone));
        });
    });
}

#[test]
fn stopped_leader_on_live_server_is_replaced() {
    simulate(|| {
        let mut groups = quiesced(ELECTION_TIMEOUT);
        let nodes = &mut groups[2];
        let leader = nodes.leader();
        // A node that is dropped does not transfer its leadership.
        drop(nodes.take(leader));
        nodes.apply_everywhere("after it");
        nodes.start_node(leader);
        wait_until_quiesced(&groups);
    });
}

#[test]
fn quiesced_leader_wakes_up_for_its_guard() {
    simulate(|| {
        let groups = quiesced(ELECTION_TIMEOUT);
        let mut changes = groups[4].handle(groups[4].leader()).leadership();
        // A guard begins after an election timeout as the leader, and this one has quiesced directly after its election.
        let change = takes(ELECTION_TIMEOUT..ELECTION_TIMEOUT + 3 * TICK, || changes.next());
        assert!(matches!(change, Some(LeadershipChange::Started(_))));
    });
}

#[test]
fn group_quiesces_as_soon_with_long_ticks_and_still_answers_queries() {
    simulate(|| {
        let tick = 20 * SECOND;
        let start =
            |id: u8| (NodeId(id.into()), Site::start(&machine(id), id.into(), &defaults(), Some(tick)));
        let mut nodes = Nodes::new(3);
        nodes.sites = [1, 2, 3].map(start).into();
        nodes.group = GroupId(1);
        nodes.options.tick = tick;
        nodes.start_all();
        sleep(SECOND);
        nodes.handle(N1).campaign();
        nodes.apply(N1, "a");
        nodes.apply(N1, "b");
        // A leader quiesces in the first tick after an election timeout without a request.
        sleep(12 * tick);
        for id in nodes.ids() {
            assert!(nodes.status(id).is_quiesced, "{id}");
            let query = nodes.handle(id).query_at((), Consistency::Local);
            assert_eq!(takes(Duration::ZERO..TICK, || outcome(query)).applied().unwrap(), ["a", "b"]);
        }
    });
}
