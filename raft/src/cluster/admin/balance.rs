//! Chooses new leaders for groups, so that all servers lead about the same number of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::group::GroupId;

/// A group, the server that leads it, and the servers that could lead it.
pub(super) struct LedGroup {
    pub(super) group: GroupId,
    pub(super) leader: u64,
    pub(super) servers: Vec<u64>,
}

/// Returns the groups that should get another leader, and the server that should lead them.
///
/// While one server leads at least two groups more than another one, the plan moves the leadership of a group from the
/// first server to the second. If these two have no group in common, the plan uses servers between them, each of which
/// passes on the leadership of one group.
pub(super) fn balance(groups: &[LedGroup]) -> BTreeMap<GroupId, u64> {
    let mut plan = Plan::new(groups);
    while let Some(path) = plan.find_path() {
        for pair in path.windows(2) {
            plan.move_leader(pair[0], pair[1]);
        }
    }
    let before: BTreeMap<_, _> = groups.iter().map(|led| (led.group, led.leader)).collect();
    plan.leaders.into_iter().filter(|(group, leader)| before[group] != *leader).collect()
}

struct Plan<'a> {
    /// The number of groups that each server leads.
    counts: BTreeMap<u64, usize>,
    /// The groups that the first server of the pair leads, and that the second one could lead.
    common: BTreeMap<(u64, u64), BTreeSet<GroupId>>,
    servers: BTreeMap<GroupId, &'a [u64]>,
    leaders: BTreeMap<GroupId, u64>,
}

impl<'a> Plan<'a> {
    fn new(groups: &'a [LedGroup]) -> Self {
        let mut plan = Self {
            counts: BTreeMap::new(),
            common: BTreeMap::new(),
            servers: groups.iter().map(|led| (led.group, &led.servers[..])).collect(),
            leaders: BTreeMap::new(),
        };
        for led in groups {
            for server in &led.servers {
                plan.counts.entry(*server).or_default();
            }
            plan.assign(led.group, led.leader);
        }
        plan
    }

    fn assign(&mut self, group: GroupId, leader: u64) {
        *self.counts.entry(leader).or_default() += 1;
        for other in self.servers[&group].iter().filter(|server| **server != leader) {
            self.common.entry((leader, *other)).or_default().insert(group);
        }
        self.leaders.insert(group, leader);
    }

    /// Returns a path of servers from one that leads too many groups to one that leads too few, including both.
    fn find_path(&self) -> Option<Vec<u64>> {
        let mut busiest: Vec<_> = self.counts.iter().map(|(server, count)| (*count, *server)).collect();
        busiest.sort_unstable_by(|one, other| other.cmp(one));
        busiest.into_iter().find_map(|(count, server)| self.path_from(server, count))
    }

    fn path_from(&self, busy: u64, count: usize) -> Option<Vec<u64>> {
        let (mut before, mut next) = (BTreeMap::from([(busy, busy)]), VecDeque::from([busy]));
        while let Some(server) = next.pop_front() {
            if self.counts[&server] + 2 <= count {
                let mut path = vec![server];
                while let Some(last) = path.last().copied().filter(|last| *last != busy) {
                    path.push(before[&last]);
                }
                path.reverse();
                return Some(path);
            }
            for ((_, other), groups) in self.common.range((server, 0)..=(server, u64::MAX)) {
                if !groups.is_empty() && !before.contains_key(other) {
                    before.insert(*other, server);
                    next.push_back(*other);
                }
            }
        }
        None
    }

    fn move_leader(&mut self, from: u64, to: u64) {
        let Some(group) = self.common.get(&(from, to)).and_then(|groups| groups.first().copied()) else {
            return;
        };
        for other in self.servers[&group] {
            if let Some(groups) = self.common.get_mut(&(from, *other)) {
                groups.remove(&group);
            }
        }
        if let Some(count) = self.counts.get_mut(&from) {
            *count -= 1;
        }
        self.assign(group, to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of groups that each server leads in the end, and the number of changes. Each group is given
    /// as its servers, beginning with the leader.
    fn after(groups: &[&[u64]]) -> (Vec<usize>, usize) {
        let led = |(number, servers): (u32, &&[u64])| LedGroup {
            group: GroupId(number),
            leader: servers[0],
            servers: servers.to_vec(),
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
    fn leaders_are_balanced_evenly_with_as_few_changes_as_possible() {
        assert_eq!(after(&[]), (vec![], 0));
        assert_eq!(after(&[&[1, 2, 3][..]; 9]), (vec![3, 3, 3], 6));
        assert_eq!(after(&[&[1, 2, 3], &[2, 1, 3]]), (vec![1, 1, 0], 0));
        // Only server 2 has groups in common with both others.
        assert_eq!(after(&[&[1, 2], &[1, 2], &[1, 2], &[2, 3], &[2, 3]]), (vec![2, 2, 1], 2));
        // No other server has these groups.
        assert_eq!(after(&[&[1], &[1], &[1], &[2, 3]]), (vec![3, 1, 0], 0));
    }
}
