//! The shapes of partitions: which links each of them cuts.

use rand::Rng as _;
use rand::seq::SliceRandom as _;
use rand_pcg::Pcg64Mcg;

use crate::cluster::node_names::Names;

/// A way to partition a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Two halves. If the number of nodes is odd, one of them is a majority.
    Halves,
    /// One node is isolated.
    Alone,
    /// Every node can reach a majority, and each a different one.
    MajorityRing,
    /// Two halves that are only connected by one node.
    Bridge,
    /// Two halves. Messages from one of them do not reach the other.
    OneWay,
}

impl Shape {
    const ALL: [Self; 5] = [Self::Halves, Self::Alone, Self::MajorityRing, Self::Bridge, Self::OneWay];

    /// Draws a shape that cuts at least one link of `node_count` nodes.
    pub(crate) fn draw(node_count: usize, random: &mut Pcg64Mcg) -> Self {
        // With two nodes, there is no bridge, and no majority that excludes a node.
        let choices: &[Self] =
            if node_count < 3 { &[Self::Halves, Self::Alone, Self::OneWay] } else { &Self::ALL };
        choices[random.random_range(0..choices.len())]
    }

    /// Returns the links that are cut, as `(from, to)`, and a description.
    pub(crate) fn cut(self, names: &Names, random: &mut Pcg64Mcg) -> (Vec<(usize, usize)>, String) {
        let node_count = names.count();
        let names = |nodes: &[usize]| names.list(nodes);
        let mut nodes: Vec<usize> = (0..node_count).collect();
        nodes.shuffle(random);
        let half = node_count / 2;
        match self {
            Self::Halves => {
                let (left, right) = nodes.split_at(half);
                (both_ways(left, right), format!("halves {} | {}", names(left), names(right)))
            }
            Self::Alone => {
                let (left, right) = nodes.split_at(1);
                (both_ways(left, right), format!("alone {}", names(left)))
            }
            Self::MajorityRing => (majority_ring(&nodes), format!("majority ring {}", names(&nodes))),
            Self::Bridge => {
                let (left, rest) = nodes.split_at((node_count - 1) / 2);
                let (bridge, right) = rest.split_at(1);
                let text = format!("bridge {} – {} – {}", names(left), names(bridge), names(right));
                (both_ways(left, right), text)
            }
            Self::OneWay => {
                let (left, right) = nodes.split_at(half);
                (one_way(left, right), format!("one way {} → {} cut", names(left), names(right)))
            }
        }
    }
}

fn one_way(from: &[usize], to: &[usize]) -> Vec<(usize, usize)> {
    from.iter().flat_map(|left| to.iter().map(move |right| (*left, *right))).collect()
}

fn both_ways(left: &[usize], right: &[usize]) -> Vec<(usize, usize)> {
    let mut links = one_way(left, right);
    links.extend(one_way(right, left));
    links
}

/// Arranges the nodes in a ring. Every node can reach the majority around itself.
fn majority_ring(ring: &[usize]) -> Vec<(usize, usize)> {
    let count = ring.len();
    let majority = count / 2 + 1;
    let before = (majority - 1) / 2;
    let mut links = Vec::new();
    for (place, hearer) in ring.iter().enumerate() {
        // These are the nodes outside of the majority around `place`.
        for distance in (majority - before)..(count - before) {
            links.push((ring[(place + distance) % count], *hearer));
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng as _;

    use super::*;

    fn cut(shape: Shape, count: usize) -> BTreeSet<(usize, usize)> {
        let mut random = Pcg64Mcg::seed_from_u64(7);
        shape.cut(&Names::numbered(count), &mut random).0.into_iter().collect()
    }

    #[test]
    fn every_shape_cuts_links_of_different_nodes_of_the_cluster() {
        for count in 2..8 {
            let mut random = Pcg64Mcg::seed_from_u64(count as u64);
            for _ in 0..50 {
                let links = Shape::draw(count, &mut random).cut(&Names::numbered(count), &mut random).0;
                assert!(!links.is_empty());
                assert!(links.iter().all(|(from, to)| from != to && *from < count && *to < count));
            }
        }
    }

    #[test]
    fn halves_and_alone_cut_both_directions() {
        assert_eq!(cut(Shape::Halves, 5).len(), 2 * 2 * 3);
        assert_eq!(cut(Shape::Alone, 5).len(), 2 * 4);
        assert_eq!(cut(Shape::OneWay, 5).len(), 2 * 3);
    }

    #[test]
    fn a_bridge_leaves_one_node_connected_to_all() {
        let links = cut(Shape::Bridge, 5);
        let untouched = (0..5).filter(|node| links.iter().all(|(from, to)| from != node && to != node));
        assert_eq!(untouched.count(), 1);
        assert_eq!(links.len(), 2 * 2 * 2);
    }

    #[test]
    fn in_a_majority_ring_everyone_hears_another_majority() {
        for count in 3..8 {
            let links = cut(Shape::MajorityRing, count);
            let heard = |hearer: usize| -> BTreeSet<usize> {
                (0..count).filter(|from| !links.contains(&(*from, hearer))).collect()
            };
            let majorities: BTreeSet<BTreeSet<usize>> = (0..count).map(heard).collect();
            assert_eq!(majorities.len(), count);
            assert!(majorities.iter().all(|majority| majority.len() == count / 2 + 1));
        }
    }
}
