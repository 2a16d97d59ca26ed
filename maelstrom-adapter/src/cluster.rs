//! The cluster membership, as given by `init`.

use quorate_node::consensus::NodeId;

/// The sorted names of all nodes, and this node's index among them.
///
/// Raft uses numeric node IDs. The name at index *i* maps to `NodeId(i + 1)`, so all nodes agree on the IDs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cluster {
    names: Vec<String>,
    own: usize,
}

impl Cluster {
    /// Creates a cluster from the node `names`. `own` is this node's name.
    pub(crate) fn new(own: &str, names: &[String]) -> Self {
        let mut names = names.to_vec();
        names.sort_unstable();
        let own = names.partition_point(|name| name.as_str() < own);
        Self { names, own }
    }

    pub(crate) fn own_name(&self) -> &str {
        &self.names[self.own]
    }

    pub(crate) fn own_id(&self) -> NodeId {
        Self::number(self.own)
    }

    /// Returns the ID of the node called `name`.
    pub(crate) fn id_of(&self, name: &str) -> Option<NodeId> {
        self.position_of(name).map(Self::number)
    }

    /// Returns the index of `name` in the sorted names.
    pub(crate) fn position_of(&self, name: &str) -> Option<usize> {
        self.names.binary_search_by(|candidate| candidate.as_str().cmp(name)).ok()
    }

    /// Returns this node's index in the sorted names.
    pub(crate) fn own_position(&self) -> usize {
        self.own
    }

    /// Returns a node's index in the sorted names, or `None` for an unknown ID.
    pub(crate) fn position(&self, id: NodeId) -> Option<usize> {
        let position = usize::try_from(id.0.checked_sub(1)?).ok()?;
        if position < self.names.len() { Some(position) } else { None }
    }

    /// Returns all node names, in ID order.
    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns all node IDs.
    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> {
        (0..self.names.len()).map(Self::number)
    }

    fn number(position: usize) -> NodeId {
        NodeId(position as u64 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    fn cluster(own: &str, names: &[&str]) -> Cluster {
        Cluster::new(own, &names.iter().map(ToString::to_string).collect::<Vec<_>>())
    }

    #[test]
    fn node_ids_follow_sorted_names() {
        let first = cluster("b", &["c", "a", "b"]);
        let second = cluster("c", &["b", "c", "a"]);
        assert_eq!(first.own_id(), NodeId(2));
        assert_eq!(second.own_id(), NodeId(3));
        for name in ["a", "b", "c"] {
            assert_eq!(first.id_of(name), second.id_of(name));
        }
        assert_eq!(first.id_of("d"), None);
        assert_eq!(first.ids().collect::<Vec<_>>(), [NodeId(1), NodeId(2), NodeId(3)]);
    }

    #[test]
    fn ids_round_trip_in_large_cluster() {
        let names: Vec<String> = (0..25).map(|number| format!("n{number}")).collect();
        let cluster = Cluster::new("n3", &names);
        for name in &names {
            let id = cluster.id_of(name).unwrap();
            assert_eq!(&cluster.names()[cluster.position(id).unwrap()], name);
        }
        assert_eq!((cluster.position(NodeId(0)), cluster.position(NodeId(26))), (None, None));
    }
}
