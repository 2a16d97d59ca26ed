//! The guide: from an empty folder to a cluster in production.
//!
//! | page | what it is about |
//! |---|---|
//! | [`getting_started`] | A first program: one server, then three on one machine, then three machines. **Start here.** |
//! | [`raw_node`] | Driving a `RawNode` yourself: a cluster with your own loop, storage and network, step by step |
//! | [`nodes`] | Our main loop without a server: three durable `Node`s over TCP |
//! | [`guarantees`] | Every guarantee, with its assumptions and how it is checked |
//! | [`state_machines`] | What you can replicate, what `apply` must not do, snapshots, and how a new version of your program changes the types |
//! | [`patterns`] | Common uses of consensus, each with a short example to copy: locks, ids, workers, events and more. Also when not to use it |
//! | [`clients`] | Calling the cluster from its servers and from other programs, and what each error means for your command |
//! | [`membership`] | Adding, removing and replacing servers, and changing their addresses; what to do when disks are lost |
//! | [`read_replicas`] | Servers that serve reads and have no vote; promoting and demoting servers |
//! | [`many_groups`] | Several replicated states on the same servers: when that helps, and how many there can be |
//! | [`security`] | Roles, secrets and TLS, and what each of them protects against |
//! | [`deployment`] | A program that can be stopped, systemd, containers, and slow networks |
//! | [`operations`] | The first five minutes of an incident, monitoring, sizes, disks, clocks, updates and backups |
//! | [`health`] | How many more failures a cluster can take, what can be wrong with a server, and the probes for Kubernetes |
//! | [`limits`] | Every capacity: its value, the load that reaches it, what happens then, and how to raise it |
//! | [`damage`] | How servers repair damaged entries and snapshots from each other, and what to do if one waits |
//! | [`recovery`] | What to do when most of the servers have lost their data, and how to take and restore backups |
//! | [`determinism`] | How servers find replicas whose states differ, what they cannot see, and how to repair a replica |
//! | [`failures`] | What happens when your state panics or returns an error, and how to skip such a command |
//! | [`upgrades`] | Rolling out a new version of your program, with a complete example |
//! | [`warnings`] | Every warning in the log: what it means, and what to do |
//! | [`async_programs`] | Using a server from tokio, with a complete program for axum |
//! | [`maelstrom`] | Learning distributed systems with Maelstrom, from an echo to transactions, with a small tested program for each step |
//! | [`from_raft_rs`] | The counterpart of every call of raft-rs, and how to migrate a running cluster |
//! | [`faq`] | Questions that users of Raft libraries ask |
//!
//! Most of the guide is about [`Server`](crate::Server) and [`Client`](crate::Client). Most programs need nothing else.
//! The [crate's front page](crate) lists the levels below them.

pub mod getting_started {
    #![doc = include_str!("getting_started.md")]
}

pub mod raw_node {
    #![doc = include_str!("raw_node.md")]
}

pub mod nodes {
    #![doc = include_str!("nodes.md")]
}

pub mod guarantees {
    #![doc = include_str!("guarantees.md")]
}

pub mod state_machines {
    #![doc = include_str!("state_machines.md")]
}

pub mod patterns {
    #![doc = include_str!("patterns.md")]
}

pub mod clients {
    #![doc = include_str!("clients.md")]
}

pub mod membership {
    #![doc = include_str!("membership.md")]
}

pub mod read_replicas {
    #![doc = include_str!("read_replicas.md")]
}

pub mod many_groups {
    #![doc = include_str!("many_groups.md")]
}

pub mod security {
    #![doc = include_str!("security.md")]
}

pub mod deployment {
    #![doc = include_str!("deployment.md")]
}

pub mod operations {
    #![doc = include_str!("operations.md")]
}

pub mod health {
    #![doc = include_str!("health.md")]
}

pub mod limits {
    #![doc = include_str!("limits.md")]
}

pub mod damage {
    #![doc = include_str!("damage.md")]
}

pub mod recovery {
    #![doc = include_str!("recovery.md")]
}

pub mod determinism {
    #![doc = include_str!("determinism.md")]
}

pub mod failures {
    #![doc = include_str!("failures.md")]
}

pub mod upgrades {
    #![doc = include_str!("upgrades.md")]
}

pub mod warnings {
    #![doc = include_str!("warnings.md")]
}

pub mod async_programs {
    #![doc = include_str!("async_programs.md")]
}

pub mod maelstrom {
    #![doc = include_str!("maelstrom.md")]
}

pub mod from_raft_rs {
    #![doc = include_str!("from_raft_rs.md")]
}

pub mod faq {
    #![doc = include_str!("faq.md")]
}
