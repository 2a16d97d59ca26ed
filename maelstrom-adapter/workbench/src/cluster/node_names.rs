//! Node names. Other modules identify a node by its zero-based index.

use std::sync::Arc;

/// The names of all nodes. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Names(Arc<[String]>);

impl Names {
    pub(crate) fn new(names: Vec<String>) -> Self {
        Self(names.into())
    }

    /// Returns the names `n0`, `n1` and so on.
    #[cfg(test)]
    pub(crate) fn numbered(count: usize) -> Self {
        Self::new((0..count).map(|node| format!("n{node}")).collect())
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn all(&self) -> &[String] {
        &self.0
    }

    pub(crate) fn of(&self, node: usize) -> &str {
        &self.0[node]
    }

    /// Returns the node with this name.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.0.iter().position(|known| known == name)
    }

    /// Returns the names of several nodes, such as `n0 n3`.
    pub(crate) fn list(&self, nodes: &[usize]) -> String {
        nodes.iter().map(|node| self.of(*node)).collect::<Vec<_>>().join(" ")
    }
}
