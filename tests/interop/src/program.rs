//! The entry conventions of the migrating application, which its nodes follow with either library.

use std::net::SocketAddr;

use quorate_consensus::{ChangeFormat, ChangeStep, ConfChange};

/// The entry format that an application uses. A node panics if it applies anything else.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Program {
    /// Whether it understands only `ConfChangeV2`. Otherwise it understands only `ConfChange`.
    pub uses_v2: bool,
    /// Whether each entry with data has the id of a request as its context. Otherwise contexts are opaque.
    pub has_request_ids: bool,
}

impl Program {
    /// Understands only `ConfChange`, like riteraft.
    pub const V1: Self = Self { uses_v2: false, has_request_ids: true };
    /// Understands only `ConfChangeV2`, like qdrant.
    pub const V2: Self = Self { uses_v2: true, has_request_ids: true };
    /// Accepts any context, so followers of this library may forward commands.
    pub const ANY_CONTEXT: Self = Self { uses_v2: false, has_request_ids: false };

    /// Returns the context for the entry of a request.
    pub(crate) fn context(self, node: u64, request: u64) -> Vec<u8> {
        if self.has_request_ids { format!("{node}/{request}").into_bytes() } else { Vec::new() }
    }

    /// Gives a change the format of this program, and the address of the node that it adds.
    pub(crate) fn complete(self, change: &ConfChange, request: u64) -> ConfChange {
        let mut change = change.clone();
        change.format = if self.uses_v2 { ChangeFormat::V2 } else { ChangeFormat::V1 { id: request } };
        if change.context.is_empty()
            && let Some(node) = added_node(&change)
        {
            change.context = format!("10.0.0.{node}:7000").into();
        }
        change
    }

    /// Decodes the context of an entry with data.
    pub(crate) fn check_context(self, context: &[u8]) {
        let text = String::from_utf8_lossy(context);
        let numbers: Vec<_> = text.split('/').map(str::parse::<u64>).collect();
        let is_request_id = matches!(numbers[..], [Ok(_), Ok(_)]);
        assert!(is_request_id || !self.has_request_ids, "the context {text:?} is not the id of a request");
    }
}

pub(crate) fn added_node(change: &ConfChange) -> Option<u64> {
    change.steps.iter().find_map(|step| match step {
        ChangeStep::AddVoter(node) | ChangeStep::AddLearner(node) => Some(node.0),
        ChangeStep::Remove(_) => None,
    })
}

/// Decodes the context of a change that adds a node.
pub(crate) fn check_address(context: &[u8]) {
    String::from_utf8_lossy(context).parse::<SocketAddr>().expect("a new node has an address");
}
