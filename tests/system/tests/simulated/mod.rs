//! Tests in simulated time. A seed repeats each of them exactly, so their bounds hold on any machine.

mod admin;
mod backup;
mod bootstrap;
mod client;
mod crashes;
mod damage;
mod data_dirs;
mod digests;
mod failures;
mod fencing_tokens;
mod groups;
mod guest;
mod health;
mod leader_failure;
mod log_messages;
mod members;
mod metrics;
mod node;
mod on_disk;
mod program_versions;
mod rebuild;
mod recovery;
mod rolling_updates;
mod tcp;
mod time;
