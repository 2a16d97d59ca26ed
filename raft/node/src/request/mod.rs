//! What clients use: a handle to the node, and a ticket for each request.

pub(crate) mod batch;
pub(crate) mod consistency;
pub(crate) mod outcome;
#[cfg(test)]
mod tests;
pub(crate) mod ticket;
