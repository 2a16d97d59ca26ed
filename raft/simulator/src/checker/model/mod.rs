//! The checker's model of the cluster: what each node's log and disk contain, and which entries have ever existed.

pub(crate) mod disk;
pub(crate) mod entries;
pub(crate) mod log;
pub(crate) mod node;
