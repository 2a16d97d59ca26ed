//! The public handles.

pub(super) mod builder;
mod call;
pub(super) mod feed;
pub(super) mod group;
pub(super) mod leadership;
pub(super) mod local_group;
pub(super) mod pending;
mod read;
