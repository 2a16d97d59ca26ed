//! A server's duties as a cluster member, apart from running replicas.
//!
//! Four [services](Services) own the shared resources. Everything else is done by **controllers**, each of which
//! holds only the services and [stores](crate::replica::Stores) that it uses. A service never calls a
//! controller, with one exception: when a server sends a request to itself, `Peers` passes it to the dispatcher.
//!
//! | service | purpose |
//! |---|---|
//! | `Replicas` | only starts, finds and stops this server's replicas; `replica/slot.rs` describes their lifecycle |
//! | `Runtime` | lends the log and the node threads to replicas and controllers until shutdown |
//! | `MetadataStore` | reads and changes the cluster's metadata |
//! | `Peers` | sends requests to other servers |
//!
//! Below the services, `ReplicaFactory` builds and deletes replicas, and `MetadataCache` holds snapshots of the
//! metadata tables and the address book.
//!
//! | controller | file | what it does |
//! |---|---|---|
//! | `PlacementController` | `placement.rs` | starts and deletes the replicas on this server |
//! | `MembershipController` | `membership/` | changes the membership of the groups led here, and finalizes joins |
//! | `Registrar`, `Discovery` | `registration.rs`, `discovery.rs` | record server addresses, and find moved servers |
//! | `Lifecycle` | `lifecycle.rs` | updates the `identity` file and stops the server if it was removed |
//! | `RivalDetector` | `rivals.rs` | reports a second cluster, and a `cluster` or `join` list that could cause one |
//! | `PriorityController` | `leader_priority.rs` | transfers leadership to preferred servers |
//! | `Upgrader` | `upgrade.rs` | activates new state machine versions |
//! | `Verifier` | `verification.rs` | compares replicas |
//! | `Skipper` | `skip.rs` | skips commands, and restarts halted replicas |
//! | `Repairs`, `Rebuilder` | `repair/` | replace corrupt data and diverged state |
//! | `Backups` | `backup.rs` | takes a point-in-time copy of all groups |
//! | `Watchdog` | `watchdog/` | detects stalls |
//! | `Reporter` | `status/` | reports status and metrics |
//! | `Operations` | `operations/` | executes operator commands |
//!
//! `server/assembly.rs` creates the stores and the services, and `server/controllers.rs` builds the controllers and
//! lists their loops. `rpc/service.rs` routes requests to them. `server/shutdown.rs` stops the server in numbered
//! steps, and gives the reason for their order.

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
