//! Code that several examples share.

pub mod kv_store;
pub mod load;
pub mod three_servers;
