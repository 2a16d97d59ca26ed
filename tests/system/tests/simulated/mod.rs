//! Tests in simulated time. A seed repeats each of them exactly, so their bounds hold on any machine.
//!
//! These known bugs of servers have tests without an id. `raft/consensus/tests/known_bugs/main.rs` explains the ids.
//!
//! - M1: A client sent many commands with large replies, and never acknowledged them. Every replica stored all these
//!   replies, in memory and in snapshots. See `huge_responses_are_discarded_but_their_commands_are_not_applied_again`
//!   and `deduplication_is_independent_of_response_sizes`.
//! - M2: One client opened so many sessions that other clients lost theirs. This can happen here, but no command is
//!   applied twice. See `lru_session_is_evicted_and_its_command_is_not_applied_again`.
//! - M3: Programs that connected for a single command left their sessions open, until these displaced the sessions of
//!   other clients. See `a_dropped_client_closes_its_sessions_and_waits_a_second_at_most`.
//! - M4: The standard error of a follower was a pipe that nobody read. When the leader failed, the follower blocked
//!   while it logged the election, and no write succeeded. A blocked logger of the user had the same effect. So does
//!   the message of a panic, unless the program sets a hook that does not block. See
//!   `servers_whose_loggers_block_or_panic_elect_a_leader`,
//!   `servers_whose_stderr_is_full_or_closed_survive_panics_and_elect_a_leader` and
//!   `a_node_whose_stderr_is_never_read_answers_and_ends`.
//! - M5: A stranger opened connections so quickly that those of servers and clients were closed before they could
//!   authenticate. See `a_flood_of_connections_displaces_only_those_from_its_own_address`.
//! - M6: The TCP checks of a load balancer were logged as refused connections. See
//!   `probes_that_send_nothing_are_not_logged`.

mod admin;
mod backup;
mod bootstrap;
mod client;
mod corruption;
mod crashes;
mod data_dirs;
mod digests;
mod dns;
mod failures;
mod fencing_tokens;
mod groups;
mod guest;
mod health;
mod known_limitations;
mod large_data;
mod leader_failure;
mod leader_priority;
mod lifecycle;
mod log_messages;
mod members;
mod metrics;
mod node;
mod on_disk;
mod program_versions;
mod rebuild;
mod recovery;
mod rivals;
mod rolling_upgrades;
mod slow_disks;
mod tcp;
mod time;
