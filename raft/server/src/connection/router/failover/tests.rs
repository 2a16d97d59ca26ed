//! Table-driven tests for failover decisions.

use super::*;

/// Columns: the preference, the probe response from server `b`, the router's state, and the expected
/// decision.
///
/// The current server is `a`, followed by its role and liveness. It is `stalled` if its responses are
/// overdue, and `stuck` if commands have been pending there for a long time. It is `isolated` if watches wait
/// there without a leader. `leads_as` is the leader's address in its receipt. `old` is a
/// previous server that still has requests in flight. With `waited`, the response is to a long poll.
const CASES: &str = "
    leader | leads         | none                            | switch Leader
    leader | leads         | a follower alive                | switch Leader
    leader | leads         | a leader alive stalled          | switch Leader, commands leave a
    leader | leads         | a leader silent stalled         | switch Leader, all leave a
    leader | leads         | a leader disconnected stalled   | switch Leader, all leave a
    leader | leads         | b leader alive stalled          | switch Leader
    leader | leads         | b leader alive old=alive        | switch Leader, commands leave old
    leader | leads         | b leader alive old=silent       | switch Leader, all leave old
    leader | follows a     | none                            |
    leader | follows a     | b follower alive                | probe a
    leader | follows a     | a leader alive stuck            |
    leader | follows a     | a leader silent stuck           |
    leader | follows a     | a leader disconnected stalled   | switch Replica, all leave a, probe a
    leader | follows c     | a leader alive stalled          |
    leader | follows c     | a leader alive stuck            | switch Reroute, commands leave a, probe c
    leader | follows c     | a leader silent stalled         | switch Replica, all leave a, probe c
    leader | follows c     | a leader silent                 |
    leader | follows c     | b follower alive stuck          | probe c
    leader | follows c     | a forwarder alive               | switch Replica, probe c
    leader | follows c     | a forwarder alive avoids=b      |
    leader | has no leader | a leader silent stuck           |
    leader | has no leader | a leader disconnected stalled   | switch Replica, all leave a
    leader | forwards      | b forwarder alive               | probe all
    leader | forwards      | a forwarder alive               |
    leader | forwards      | a leader silent stuck           |
    leader | forwards      | a leader disconnected stalled   |
    leader | forwards      | a leader disconnected stuck     | switch Reroute, commands leave a, probe all
    leader | forwards      | a follower alive stuck          | switch Reroute, commands leave a, probe all
    first  | leads         | a follower alive stuck          |
    first  | follows a     | b follower alive                |
    first  | follows a     | a leader silent stalled         | switch Replica, all leave a
    first  | follows a     | a forwarder alive               | switch Replica
    first  | forwards      | a follower silent stalled       |
    first  | has no leader | b follower alive                |
    first  | has no leader | b follower alive isolated       | probe all
    first  | has no leader | a follower alive isolated       |
    first  | forwards      | a follower alive isolated       |
    first  | follows a     | a follower alive isolated       |
    first  | follows c     | a follower alive                |
    first  | follows c     | a follower alive isolated       | switch Majority
    first  | leads         | a follower alive isolated       | switch Majority
    leader | follows c     | a leader alive stuck leads_as=c | switch Reroute, commands leave a, probe c
    leader | follows c     | a leader alive stuck leads_as=c rerouted |
    leader | follows c     | a leader alive stuck leads_as=d rerouted | switch Reroute, commands leave a, probe c
    leader | follows c     | a leader alive stuck leads_as=c waited |
    leader | follows c     | a leader alive stuck leads_as=d waited | switch Reroute, commands leave a, probe c
    leader | leads         | a leader alive stuck leads_as=b |
    leader | leads         | a leader alive stuck leads_as=c | switch Leader, commands leave a
";

fn topology(says: &str) -> Topology {
    let leader = if says == "leads" { Some("b") } else { says.strip_prefix("follows ") };
    Topology {
        members: Vec::new(),
        has_synced: true,
        replicas: Vec::new(),
        leader: leader.map(str::to_owned),
        has_replica: says != "forwards",
        leads: says == "leads",
    }
}

fn liveness(word: &str) -> Liveness {
    match word {
        "alive" => Liveness::Alive,
        "silent" => Liveness::Silent,
        "disconnected" => Liveness::Disconnected,
        _ => panic!("unknown liveness: {word}"),
    }
}

fn role(word: &str) -> ServerRole {
    match word {
        "leader" => ServerRole::Leader,
        "follower" => ServerRole::Follower,
        "forwarder" => ServerRole::Forwarder,
        _ => panic!("unknown role: {word}"),
    }
}

fn decide(preference: &str, says: &str, knows: &str) -> Failover {
    let words: Vec<_> = knows.split(' ').collect();
    let has_stuck_commands = words.contains(&"stuck");
    let value_of = |prefix| words.iter().find_map(|word| word.strip_prefix(prefix));
    let mut stalled = Vec::from_iter(value_of("old=").map(|word| ("old", liveness(word))));
    let mut current = None;
    if let [address, its_role, its_liveness, ..] = words[..] {
        let liveness = liveness(its_liveness);
        let role = Some(role(its_role));
        let has_stuck_watches = words.contains(&"isolated");
        let leads_as = value_of("leads_as=");
        current =
            Some(CurrentServer { address, role, leads_as, liveness, has_stuck_commands, has_stuck_watches });
        if has_stuck_commands || words.contains(&"stalled") {
            stalled.push((address, liveness));
        }
    }
    let observation = Observation {
        preference: if preference == "leader" { Preference::Leader } else { Preference::First },
        source: "b",
        topology: &topology(says),
        has_waited: words.contains(&"waited"),
        current,
        avoided: value_of("avoids="),
        has_rerouted: words.contains(&"rerouted"),
        stalled: &stalled,
    };
    observation.decide()
}

fn describe(failover: Failover) -> String {
    let mut steps = Vec::from_iter(failover.switch.map(|switch| format!("switch {switch:?}")));
    steps.extend(failover.lost.iter().map(|address| format!("all leave {address}")));
    steps.extend(failover.slow.iter().map(|address| format!("commands leave {address}")));
    steps.extend(failover.next_probe.map(|probe| match probe {
        NextProbe::Leader(address) => format!("probe {address}"),
        NextProbe::All => "probe all".to_owned(),
    }));
    steps.join(", ")
}

#[test]
fn failover_decisions_match_table() {
    for case in CASES.trim().lines() {
        let columns: Vec<_> = case.split('|').map(str::trim).collect();
        assert_eq!(describe(decide(columns[0], columns[1], columns[2])), columns[3], "{case}");
    }
}
