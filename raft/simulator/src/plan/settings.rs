//! Node configuration.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::serde_micros;
use quorate::{
    NodeId,
    consensus::{Config, LogIndex, internals::ConfigOverrides},
    log::DiskOptions,
    node::{Options, internals::Overrides},
};

/// Generates [`NodeSettings`] from the fields of [`Config`] and [`Options`].
///
/// `Config` and `Options` are constructed field by field, so a new library setting causes a compile error
/// until it is listed here. `drawing/settings.rs` generates the values, and tests that each setting varies.
///
/// The overrides are internal limits that users cannot set. Their defaults match the library's values at its
/// default election timeout.
macro_rules! settings {
    (
        Config { $($(#[$config_meta:meta])* $config:ident: $config_type:ty,)* }
        Options { $($(#[$option_meta:meta])* $option:ident: $option_type:ty,)* }
        ConfigOverrides { $($core:ident: $core_type:ty = $core_default:expr,)* }
        Overrides { $($(#[$runtime_meta:meta])* $runtime:ident: $runtime_type:ty = $runtime_default:expr,)* }
    ) => {
        /// The configuration shared by all nodes: every user-facing setting, plus some internal limits.
        ///
        /// Settings missing from a saved plan take their default values, so old plans keep working when
        /// settings are added.
        #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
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
                /// Overrides an internal limit in the core.
                pub $core: $core_type,
            )*
            $(
                /// Overrides an internal limit in the runtime.
                $(#[$runtime_meta])*
                pub $runtime: $runtime_type,
            )*
            /// [`Config::election_priority`] for each machine. Machines beyond the end of the list use 0.
            pub priorities: Vec<i64>,
            /// [`DiskOptions::segment_bytes`].
            pub segment_bytes: u64,
        }

        /// The library's defaults, except for smaller log segments, because simulated disks are in memory.
        impl Default for NodeSettings {
            fn default() -> Self {
                let config = Config::new(NodeId(1));
                let options = Options::default();
                Self {
                    $($config: config.$config,)*
                    $($option: options.$option,)*
                    $($core: $core_default,)*
                    $($runtime: $runtime_default,)*
                    priorities: Vec::new(),
                    segment_bytes: DiskOptions::SEGMENT_BYTES_MIN,
                }
            }
        }

        impl NodeSettings {
            /// Returns the core configuration for one node.
            #[must_use]
            pub fn config(&self, id: NodeId) -> Config {
                let position = usize::try_from(id.0.saturating_sub(1)).unwrap_or(usize::MAX);
                let priority = self.priorities.get(position).copied().unwrap_or_default();
                let overrides = ConfigOverrides { learners_need_snapshot: false, $($core: self.$core.into(),)* };
                Config {
                    id,
                    election_priority: priority,
                    overrides,
                    // The runtime sets the applied index at startup.
                    applied: LogIndex::ZERO,
                    $($config: self.$config,)*
                }
            }

            /// Returns the runtime's options, which are the same for all nodes.
            #[must_use]
            pub fn options(&self) -> Options {
                let overrides = Overrides {
                    is_managed: false,
                    monitor_members: true,
                    $($runtime: self.$runtime.into(),)*
                };
                Options {
                    overrides,
                    leader_timeout: None,
                    sync_commit_index: false,
                    $($option: self.$option,)*
                }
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
        // If enabled, clock drift stays within the bound that leases require.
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
        request_timeout: Option<Duration>,
        stop_transfer_ticks: u32,
        compact_after_bytes: usize,
        catch_up_log_bytes: u64,
        #[serde(with = "serde_micros")]
        sync_state_after: Duration,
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
        max_events_per_iteration: usize = 1_024,
        #[serde(with = "serde_micros")]
        stop_timeout: Duration = Duration::from_secs(10),
        snapshot_expansion_factor: u32 = 2,
    }
}

impl NodeSettings {
    /// Returns the minimum election timeout, assuming no clock drift.
    #[must_use]
    pub fn election_timeout(&self) -> Duration {
        self.tick * self.election_ticks
    }
}
