//! A server's duties as a cluster member, one module for each feature. Each feature's top file tells how it works.
//!
//! A feature is carried out by **controllers**, which are built from the [services](crate::services) and from the
//! controllers of lower layers. Features in one layer do not know each other.
//!
//! | layer | feature | what it does |
//! |---|---|---|
//! | 1 | [`upgrade`] | activates new state machine versions |
//! | 2 | [`bootstrap`] | creates or joins a cluster, and finds its servers after they move |
//! | 2 | [`divergence`] | compares the states of a group's replicas |
//! | 2 | [`skip`] | skips a command on which the state machine fails |
//! | 2 | [`backup`] | copies all groups as of one instant |
//! | 3 | [`membership`] | makes replicas, Raft memberships and leaders match the metadata |
//! | 3 | [`repair`] | replaces corrupt data and diverged states |
//! | 4 | [`monitoring`] | detects stalls, and reports status and metrics |
//! | 5 | [`operations`] | executes operator commands |
//!
//! `server/controllers.rs` builds the controllers and lists their loops, and `rpc/service.rs` routes requests to them.
//! `server/shutdown.rs` stops them in numbered steps.

#![expect(clippy::wildcard_enum_match_arm, reason = "all unexpected responses are treated alike")]

pub(crate) mod backup;
pub(crate) mod bootstrap;
pub(crate) mod divergence;
pub(crate) mod membership;
pub(crate) mod monitoring;
pub(crate) mod operations;
pub(crate) mod repair;
pub(crate) mod skip;
pub(crate) mod upgrade;
