//! Rebalances leadership so that all servers lead about the same number of groups.

use std::{collections::BTreeMap, mem};

use crate::{group::GroupId, metadata::ServerId};

/// A group, the server that leads it, and the servers that could lead it.
pub(super) struct LedGroup {
    pub(super) group: GroupId,
    pub(super) leader: ServerId,
    pub(super) servers: Vec<ServerId>,
}

/// Returns the groups whose leadership should move, each with its target server.
///
/// Leadership of a group moves to the eligible server that leads the fewest groups, provided that it leads at
/// least two fewer than the current leader. This repeats until nothing moves, so each group's leader ends up
/// leading at most one group more than any other server that could lead that group.
pub(super) fn balance(groups: &[LedGroup]) -> BTreeMap<GroupId, ServerId> {
    let mut counts = BTreeMap::<ServerId, usize>::new();
    for led in groups {
        *counts.entry(led.leader).or_default() += 1;
    }
    let mut leaders = groups.iter().map(|led| led.leader).collect::<Vec<_>>();
    let mut has_moved = true;
    while mem::take(&mut has_moved) {
        for (led, leader) in groups.iter().zip(&mut leaders) {
            let count = |server: &ServerId| counts.get(server).copied().unwrap_or(0);
            let least = led.servers.iter().copied().min_by_key(count);
            if let Some(least) = least.filter(|least| count(least) + 2 <= count(leader)) {
                counts.entry(*leader).and_modify(|count| *count -= 1);
                *counts.entry(least).or_default() += 1;
                *leader = least;
                has_moved = true;
            }
        }
    }
    let moved = groups.iter().zip(leaders).filter(|(led, leader)| led.leader != *leader);
    moved.map(|(led, leader)| (led.group, leader)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many groups each server leads after balancing, and the number of transfers. Each group is
    /// given as a list of servers, leader first.
    fn after(groups: &[&[u64]]) -> (Vec<usize>, usize) {
        let led = |(number, servers): (u32, &&[u64])| LedGroup {
            group: GroupId(number),
            leader: ServerId(servers[0]),
            servers: servers.iter().copied().map(ServerId).collect(),
        };
        let groups: Vec<_> = (1..).zip(groups).map(led).collect();
        let moved = balance(&groups);
        let mut counts = BTreeMap::new();
        counts.extend(groups.iter().flat_map(|led| led.servers.iter().map(|server| (*server, 0))));
        for led in &groups {
            let leader = moved.get(&led.group).copied().unwrap_or(led.leader);
            assert!(led.servers.contains(&leader));
            *counts.entry(leader).or_insert(0) += 1;
        }
        (counts.into_values().collect(), moved.len())
    }

    #[test]
    fn servers_that_share_groups_lead_about_the_same_number() {
        assert_eq!(after(&[]), (vec![], 0));
        assert_eq!(after(&[&[1, 2, 3][..]; 9]), (vec![3, 3, 3], 6));
        assert_eq!(after(&[&[1, 2, 3], &[2, 1, 3]]), (vec![1, 1, 0], 0));
        // Only server 2 has groups in common with both others.
        assert_eq!(after(&[&[1, 2], &[1, 2], &[1, 2], &[2, 3], &[2, 3]]), (vec![2, 2, 1], 2));
        // No other server has these groups.
        assert_eq!(after(&[&[1], &[1], &[1], &[2, 3]]), (vec![3, 1, 0], 0));
    }
}
