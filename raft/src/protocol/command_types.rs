//! The types of the commands that a server's program has for its groups.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{group::GroupId, typed::Schema};

/// The schema of the commands of each group that a program has started.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct CommandTypes {
    pub(crate) schemas: Vec<Schema>,
    /// The position of each group's schema. Thousands of groups usually share one.
    groups: BTreeMap<GroupId, usize>,
}

impl CommandTypes {
    pub(crate) fn insert(&mut self, group: GroupId, position: usize) {
        self.groups.insert(group, position);
    }

    pub(crate) fn remove(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }

    pub(crate) fn of(&self, group: GroupId) -> Option<&Schema> {
        self.schemas.get(*self.groups.get(&group)?)
    }

    /// Returns whether a group that both programs have started has different schemas in them.
    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        let pairs = self.groups.iter().filter_map(|(group, own)| Some((*own, *other.groups.get(group)?)));
        let pairs: BTreeSet<_> = pairs.collect();
        pairs.into_iter().any(|(own, theirs)| self.schemas.get(own) != other.schemas.get(theirs))
    }
}
