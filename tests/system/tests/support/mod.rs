//! Shared test helpers. All except [`simulation`] work in both simulated and real time.

pub(crate) mod endpoints;
pub(crate) mod files;
pub(crate) mod log;
pub(crate) mod nodes;
pub(crate) mod repeated;
pub(crate) mod servers;
pub(crate) mod simulation;
pub(crate) mod wait;
pub(crate) mod words;

pub(crate) use self::{log::Log, servers::*, simulation::*, wait::*, words::*};
