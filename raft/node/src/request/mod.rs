//! Client-facing request types: tickets, outcomes and consistency levels.

pub(crate) mod batch;
pub(crate) mod consistency;
pub(crate) mod outcome;
#[cfg(test)]
mod tests;
pub(crate) mod ticket;
