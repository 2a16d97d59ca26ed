//! Runs the code examples in the README and the guide as doctests.

#[doc = include_str!("../../../README.md")]
struct Readme;

#[doc = include_str!("../../../docs/guide/clients.md")]
struct Clients;

#[doc = include_str!("../../../docs/guide/events.md")]
struct Events;

#[doc = include_str!("../../../docs/guide/getting_started.md")]
struct GettingStarted;

#[doc = include_str!("../../../docs/guide/groups.md")]
struct Groups;

#[doc = include_str!("../../../docs/guide/membership.md")]
struct Membership;

#[doc = include_str!("../../../docs/guide/nodes.md")]
struct Nodes;

#[doc = include_str!("../../../docs/guide/operations.md")]
struct Operations;

#[doc = include_str!("../../../docs/guide/raw_node.md")]
struct RawNode;

#[doc = include_str!("../../../docs/guide/state_machines.md")]
struct StateMachines;

#[cfg(feature = "simulation")]
#[doc = include_str!("../../../docs/guide/testing.md")]
struct Testing;

#[doc = include_str!("../../../docs/guide/upgrades.md")]
struct Upgrades;
