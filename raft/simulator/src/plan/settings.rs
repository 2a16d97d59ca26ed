//! The configuration of the nodes.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{serde_apply_on, serde_micros};
use crate::disk::SimulatedFileSystem;
use quorate::{
    Config, ConfigOverrides, LogIndex, NodeId,
    internals::Overrides,
    runtime::{ApplyOn, Options},
    storage::DiskOptions,
};

/// Generates [`NodeSettings`] from the fields of [`Config`] and [`Options`].
///
/// Both are built field by field, so a field that is added there and is missing here does not compile. The values are
/// drawn in `drawing/nodes.rs`, where a test checks that each setting takes several values.
///
/// The overrides are limits that users cannot set. A plan always gives them a value, so that it can combine a short
/// timeout with a long election timeout. Their defaults are what the library uses with its default election timeout.
macro_rules! settings {
    (
        Config { $($(#[$config_meta:meta])* $config:ident: $config_type:ty,)* }
        Options { $($(#[$option_meta:meta])* $option:ident: $option_type:ty,)* }
        ConfigOverrides { $($core:ident: $core_type:ty = $core_default:expr,)* }
        Overrides { $($(#[$runtime_meta:meta])* $runtime:ident: $runtime_type:ty = $runtime_default:expr,)* }
    ) => {
        /// The configuration of all nodes of a cluster: everything that a user can set, and some limits that are
        /// fixed for users.
        ///
        /// A setting that is missing in a stored plan has its default value. So old plans still work after new settings
        /// were added.
        #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
        #[serde(default)]
        pub struct NodeSettings {
            $(
                #[doc = concat!("[`Config::", stringify!($config), "`].")]
                $(#[$config_meta])*
                pub $config: $config_type,
            )*
            $(
                #[doc = concat!("[`Options::", stringify!($option), "`].")]
                $(#[$option_meta])*
                pub $option: $option_type,
            )*
            $(
                /// Overrides a limit of the core.
                pub $core: $core_type,
            )*
            $(
                /// Overrides a limit of the runtime.
                $(#[$runtime_meta])*
                pub $runtime: $runtime_type,
            )*
            /// [`Config::priority`] of each node. It is 0 for all further nodes.
            pub priorities: Vec<i64>,
            /// [`DiskOptions::segment_bytes`].
            pub segment_bytes: u64,
            /// How many of a thousand appends are preceded by one without entries, after the same entry. Our leaders do
            /// not send such messages, but the heartbeats in the paper are like this, and other implementations send
            /// them.
            pub empty_appends: u32,
            /// Nodes identify each other's logs by their [incarnation](quorate::DiskStorage::incarnation), as the TCP
            /// transport does. If a node comes back with an empty disk, its messages are ignored.
            pub incarnations: bool,
        }

        /// The default settings of the library. Only the files of the log are smaller, because the disks are in memory.
        impl Default for NodeSettings {
            fn default() -> Self {
                let (config, options) = (Config::new(NodeId(1), 0), Options::default());
                Self {
                    $($config: config.$config,)*
                    $($option: options.$option,)*
                    $($core: $core_default,)*
                    $($runtime: $runtime_default,)*
                    priorities: Vec::new(),
                    empty_appends: 0,
                    segment_bytes: DiskOptions::SEGMENT_BYTES_MIN,
                    incarnations: true,
                }
            }
        }

        impl NodeSettings {
            /// Returns the core's configuration of one node.
            #[must_use]
            pub fn config(&self, id: NodeId, seed: u64) -> Config {
                let position = usize::try_from(id.0.saturating_sub(1)).unwrap_or(usize::MAX);
                let priority = self.priorities.get(position).copied().unwrap_or_default();
                let overrides = ConfigOverrides { $($core: self.$core.into(),)* };
                // The runtime sets this when it starts.
                Config { id, seed, priority, overrides, applied: LogIndex::ZERO, $($config: self.$config,)* }
            }

            /// Returns the runtime's options, which are the same for all nodes.
            #[must_use]
            pub fn options(&self) -> Options {
                let overrides = Overrides { $($runtime: self.$runtime.into(),)* ..Overrides::default() };
                // The overrides replace all times that `request_timeout` would decide.
                Options { request_timeout: None, overrides, $($option: self.$option,)* }
            }
        }
    };
}

settings! {
    Config {
        election_ticks: u32,
        heartbeat_ticks: u32,
        pre_vote: bool,
        check_quorum: bool,
        // If this is true, the clocks keep the bound that leases require.
        lease_reads: bool,
        forward_proposals: bool,
        max_message_bytes: usize,
        max_inflight_messages: usize,
        max_inflight_bytes: usize,
        max_uncommitted_bytes: usize,
        max_entry_bytes: usize,
        max_applying_bytes: usize,
        max_log_bytes_in_memory: usize,
    }
    Options {
        #[serde(with = "serde_micros")]
        tick: Duration,
        max_pending_requests: usize,
        stop_transfer_ticks: u32,
        #[serde(with = "serde_apply_on")]
        apply_on: ApplyOn,
        catch_up_rounds: u32,
        catch_up_ticks: u32,
        compact_after_bytes: usize,
        keep_entries: u64,
        catch_up_log_bytes: u64,
        epoch: u64,
    }
    ConfigOverrides {
        max_pending_reads: usize = 65_536,
        max_committed_bytes_per_ready: usize = 16 << 20,
        snapshot_ticks: u32 = 100,
        write_stall_ticks: u32 = 50,
    }
    Overrides {
        max_pending_messages: usize = 4_096,
        max_messages_per_turn: usize = 1_024,
        max_requests_per_turn: usize = 1_024,
        leader_timeout_ticks: u32 = 0,
        unknown_after_ticks: u32 = 100,
        read_timeout_ticks: u32 = 100,
        #[serde(with = "serde_micros")]
        stop_timeout: Duration = Duration::from_secs(10),
        snapshot_expansion_factor: u32 = 4,
        #[serde(with = "serde_micros")]
        sync_state_after: Duration = Duration::from_secs(1),
    }
}

impl NodeSettings {
    /// Returns whether the state machine blocks the main loop.
    #[must_use]
    pub fn applies_in_line(&self) -> bool {
        self.apply_on != ApplyOn::OwnThread
    }

    /// Returns the options of a node's log on this disk. The id of the log is drawn from `seed`.
    #[must_use]
    pub fn disk_options(&self, disk: &SimulatedFileSystem, seed: u64) -> DiskOptions {
        DiskOptions {
            segment_bytes: self.segment_bytes,
            file_system: Arc::new(disk.clone()),
            overrides: Overrides { log_seed: Some(seed), ..Overrides::default() },
        }
    }

    /// Returns the shortest election timeout, in true time.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }
}
