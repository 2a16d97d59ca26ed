//! Network partition shapes and the links they cut.

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use rand_pcg::Pcg64Mcg;

use crate::cluster::node_names::Names;

/// A way to partition a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Two halves. If the number of nodes is odd, one of them is a majority.
    Halves,
    /// One node is isolated.
    Isolated,
    /// Every node can reach a different majority.
    MajorityRing,
    /// Two halves connected only through a single node.
    Bridge,
    /// Two halves, with messages between them dropped in one direction.
    OneWay,
}

impl Shape {
    const ALL: [Self; 5] = [Self::Halves, Self::Isolated, Self::MajorityRing, Self::Bridge, Self::OneWay];

    /// Picks a random shape that cuts at least one link in a cluster of `node_count` nodes.
    pub(crate) fn draw(node_count: usize, random: &mut Pcg64Mcg) -> Self {
        // A bridge or a majority ring requires at least three nodes.
        let choices: &[Self] =
            if node_count < 3 { &[Self::Halves, Self::Isolated, Self::OneWay] } else { &Self::ALL };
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
            Self::Isolated => {
                let (left, right) = nodes.split_at(1);
                (both_ways(left, right), format!("isolated {}", names(left)))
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

/// Arranges the nodes in a ring in which each node can reach only the majority nearest to it.
fn majority_ring(ring: &[usize]) -> Vec<(usize, usize)> {
    let count = ring.len();
    let majority = count / 2 + 1;
    let before = (majority - 1) / 2;
    let mut links = Vec::new();
    for (place, hearer) in ring.iter().enumerate() {
        // Cut the links from all nodes outside this node's majority.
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
    fn every_shape_cuts_valid_links() {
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
    fn halves_and_isolation_cut_both_directions() {
        assert_eq!(cut(Shape::Halves, 5).len(), 2 * 2 * 3);
        assert_eq!(cut(Shape::Isolated, 5).len(), 2 * 4);
        assert_eq!(cut(Shape::OneWay, 5).len(), 2 * 3);
    }

    #[test]
    fn bridge_leaves_one_node_connected_to_all() {
        let links = cut(Shape::Bridge, 5);
        let untouched = (0..5).filter(|node| links.iter().all(|(from, to)| from != node && to != node));
        assert_eq!(untouched.count(), 1);
        assert_eq!(links.len(), 2 * 2 * 2);
    }

    #[test]
    fn majority_ring_gives_each_node_a_distinct_majority() {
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
