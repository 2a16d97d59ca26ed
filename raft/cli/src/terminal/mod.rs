//! What the command prints, and what it asks its user.

pub(crate) mod confirm;
pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod table;
