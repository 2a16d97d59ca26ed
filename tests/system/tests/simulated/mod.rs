//! Tests in simulated time. They are deterministic for a given seed, so their time bounds hold on any
//! machine.
//!
//! The following known server bugs are described here rather than on their tests.
//!
//! - A client sent many commands with large replies, and never acknowledged them. Every replica stored all these
//!   replies, in memory and in snapshots. See `huge_responses_are_discarded_but_their_commands_are_not_applied_again`
//!   and `deduplication_is_independent_of_response_sizes`.
//! - One client opened so many sessions that other clients lost theirs. This can happen here, but no command is
//!   applied twice. See `lru_session_is_evicted_and_its_command_is_not_applied_again`.
//! - Clients that connected for a single command left their sessions open, which eventually evicted other
//!   clients' sessions. See `dropped_client_closes_sessions_within_a_second`.
//! - The standard error of a follower was a pipe that nobody read. When the leader failed, the follower blocked
//!   while it logged the election, and no write succeeded. A blocked application logger had the same effect. So does
//!   the message of a panic, unless the program sets a hook that does not block. See
//!   `servers_whose_loggers_block_or_panic_elect_a_leader`,
//!   `full_or_closed_stderr_does_not_block_failover` and
//!   `blocked_stderr_does_not_stall_node`.
//! - An unauthenticated peer opened connections so quickly that legitimate connections were evicted
//!   before they could authenticate. See `connection_flood_evicts_only_its_own_address`.
//! - The TCP checks of a load balancer were logged as refused connections. See
//!   `probes_that_send_nothing_are_not_logged`.

mod admin;
mod advice;
mod backup;
mod bootstrap;
mod client;
mod clones;
mod compact;
mod corruption;
mod crashes;
mod data_dirs;
mod default_faults;
mod digests;
mod dns;
mod ending;
mod events;
mod failures;
mod feed;
mod fencing_tokens;
mod groups;
mod guest;
mod health;
mod import;
mod initial_state;
mod known_limitations;
mod large_data;
mod leader_failure;
mod leader_priority;
mod lifecycle;
mod log_messages;
mod members;
mod metrics;
mod on_disk;
mod program_versions;
mod rebuild;
mod recovery;
mod rivals;
mod rolling_upgrades;
mod slow_disks;
mod tcp;
mod tiebreaker;
mod time;
mod wakeups;
