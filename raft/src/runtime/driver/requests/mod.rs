//! The requests of clients, from their arrival until their outcome is known.

pub(crate) mod congestion;
pub(crate) mod exports;
pub(crate) mod pause;
pub(crate) mod pending_proposals;
pub(crate) mod proposals;
pub(crate) mod queries;
pub(crate) mod unknown_commands;
