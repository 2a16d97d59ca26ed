//! Command-line arguments.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use quorate::{
    admin::{Admin, MAIN_GROUP},
    internals::env::util::{invalid_address, is_address},
    tcp::Tls,
};

use crate::{failure::Failure, secret::SecretCommand};

/// Manages a cluster of Quorate servers
#[derive(Parser, Debug)]
#[command(name = "quorate", version, long_about = None, after_help = EXIT_CODES, max_term_width = 120)]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    pub(crate) command: Command,
    #[command(flatten)]
    pub(crate) options: Options,
}

/// Options shared by all commands.
#[derive(Args, Debug)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Options {
    /// Address of any server in the cluster; the others are discovered from it. Accepts a comma-separated
    /// list
    #[arg(
        id = "servers",
        long = "server",
        short,
        global = true,
        env = "QUORATE_SERVER",
        value_name = "ADDRESS"
    )]
    #[arg(value_delimiter = ',')]
    servers: Vec<String>,
    /// Expected cluster ID, as shown by `quorate status`. No requests are sent to servers of other clusters
    #[arg(long, global = true, env = "QUORATE_CLUSTER_ID", value_name = "ID")]
    cluster_id: Option<String>,
    /// File containing the admin secret or the cluster secret
    #[arg(long, global = true, env = "QUORATE_SECRET_FILE", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// The cluster's CA certificate in PEM format, if the servers use certificates
    #[arg(long, global = true, env = "QUORATE_AUTHORITY", value_name = "FILE")]
    authority: Option<PathBuf>,
    /// Certificate for the DNS name admin.quorate, signed by the cluster's CA
    #[arg(long, global = true, env = "QUORATE_CERTIFICATE", value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// The certificate's private key
    #[arg(long, global = true, env = "QUORATE_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Print JSON (status, members, groups, verify, compact and inspect only)
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Skip confirmation prompts, for use in scripts
    #[arg(long, short, global = true)]
    pub(crate) yes: bool,
    /// How long to wait for an operation to complete. After the timeout, a cluster change continues in the
    /// background, but a backup is aborted [default: no limit]
    #[arg(long, global = true, value_name = "TIME", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

impl Options {
    /// Builds the admin client. Connection options are validated only here, so that invalid environment
    /// variables do not break offline commands.
    pub(crate) fn admin(&self) -> Result<Admin, Failure> {
        let usage = |text: &str| Err(Failure::Usage(text.to_owned()));
        if self.servers.is_empty() {
            return usage("no server specified; use --server or set QUORATE_SERVER");
        }
        if let Some(wrong) = self.servers.iter().find(|server| !is_address(server)) {
            return usage(&invalid_address(wrong));
        }
        let builder = match self.cluster_id.as_ref().map(|id| u64::from_str_radix(id, 16)) {
            None => Admin::builder(&self.servers),
            Some(Ok(id)) => Admin::builder(&self.servers).cluster_id(id),
            Some(Err(_)) => {
                return usage(
                    "invalid --cluster-id: expected the 16 hexadecimal digits shown by `quorate status`",
                );
            }
        };
        let builder = match (&self.secret_file, &self.authority, &self.certificate, &self.key) {
            (None, None, None, None) => builder,
            (Some(secret), None, None, None) => builder.secret_file(secret).map_err(Failure::of)?,
            (None, Some(authority), Some(certificate), Some(key)) => {
                builder.tls(Tls::from_pem_files(authority, certificate, key).map_err(Failure::of)?)
            }
            _ => return usage("use either --secret-file, or all of --authority, --certificate and --key"),
        };
        Ok(builder.build())
    }
}

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  the request was rejected or failed
  2  invalid arguments, or confirmation is required but there is no terminal
  3  no server is reachable, authentication failed, or there is no known leader
  4  timed out; the operation continues in the background if a server accepted it
  5  a problem was found (status, verify, compact, inspect), or restore or recover would lose data";

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show the status of all servers and any problems
    Status,
    /// Show a group's members and their replication progress, as seen by the leader
    Members {
        /// Group name
        #[arg(long, value_name = "NAME", default_value = MAIN_GROUP)]
        group: String,
    },
    /// List the cluster's groups with their replica placement and leaders
    Groups,
    #[command(flatten)]
    Operation(OperationCommand),
    /// Check all groups for diverged replicas. Exits with code 5 unless all replicas are confirmed to match
    Verify {
        /// Compare only the replicas of this group
        #[arg(long, value_name = "NAME")]
        group: Option<String>,
    },
    /// Free the disk space of deleted data, by making all replicas take a snapshot and drop their logs
    Compact,
    /// Show the contents of a server's log or a backup, and check for corruption. Read-only, so the server
    /// may be running
    Inspect {
        /// A server's data directory, or a backup
        #[arg(value_name = "PATH")]
        path: PathBuf,
    },
    /// Back up the whole cluster to a local file. The cluster stays available
    Backup {
        /// Output file, a pipe, or - for stdout
        file: PathBuf,
    },
    /// Restore a backup by creating the data directory for the first server of a new cluster
    Restore {
        /// File written by `quorate backup`, a pipe, or - for stdin
        file: PathBuf,
        /// New data directory, which must be empty or not exist
        directory: PathBuf,
        /// Create the cluster even if groups are missing from the backup. Those groups are created anew
        #[arg(long)]
        accept_loss: bool,
    },
    /// Recover from data loss on a majority of servers or from unrepairable corruption. Shows the surviving
    /// data and creates a new cluster from it
    Recover {
        /// Data directories of all surviving servers, including corrupt ones. Copy remote directories to this
        /// machine first
        #[arg(required = true, value_name = "DIRECTORY")]
        survivors: Vec<PathBuf>,
        /// Create the new cluster's first server in this directory, which must be empty or not exist. Without
        /// this option, the command is a dry run
        #[arg(long, value_name = "DIRECTORY")]
        into: Option<PathBuf>,
        /// Create the cluster even if entries or groups are known to be lost. `--yes` does not imply this
        #[arg(long, requires = "into")]
        accept_loss: bool,
    },
    /// Generate a cluster secret, or derive an admin or client secret from it
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Print completions for a shell, for example: quorate completions bash > /etc/bash_completion.d/quorate
    Completions {
        /// Shell to generate completions for
        shell: Shell,
    },
}

/// Commands that run an operation on the cluster.
#[derive(Subcommand, Debug)]
pub(crate) enum OperationCommand {
    /// Promote a read replica to a voter, or wait for a joining server to become one
    Promote {
        /// Server address or ID, such as n3
        server: String,
    },
    /// Demote a voter to a read replica, which serves reads but does not vote
    Demote {
        /// Server address or ID, such as n3
        server: String,
    },
    /// Permanently remove a server
    Remove {
        /// Server address or ID, such as n3
        server: String,
    },
    /// Replace a server with another, usually a new read replica, and permanently remove the old one
    Replace {
        /// Address or ID (such as n3) of the server to remove
        old: String,
        /// Address or ID of the new server, started with `join` and `learner`
        new: String,
        /// Only move this group's replica between two servers in the cluster
        #[arg(long, value_name = "NAME")]
        group: Option<String>,
    },
    /// Transfer leadership to another server
    Transfer {
        /// Server address or ID, such as n3
        server: String,
        /// Group name
        #[arg(long, value_name = "NAME", default_value = MAIN_GROUP)]
        group: String,
    },
    /// Spread group leaders evenly across the highest-priority servers
    BalanceLeaders,
    /// Replace a diverged replica's state with a copy from another server
    Rebuild {
        /// Address or ID (such as n3) of the server with the incorrect state
        server: String,
        /// Server with the correct state
        #[arg(long, value_name = "SERVER")]
        from: String,
        /// Group name
        #[arg(long, value_name = "NAME", default_value = MAIN_GROUP)]
        group: String,
    },
    /// Permanently skip a command that failed on all replicas of a group. `status` shows its index
    Skip {
        /// Log index of the command
        index: u64,
        /// Group name
        #[arg(long, value_name = "NAME", default_value = MAIN_GROUP)]
        group: String,
    },
}

/// Parses a duration such as `30s` or `5m`.
fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|_| "expected a duration such as 30s, 5m or 2h".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn address_requires_host_and_port() {
        for good in ["10.0.0.1:7000", "db-1:7000", "[::1]:7000"] {
            assert!(is_address(good), "{good}");
        }
        for bad in ["10.0.0.1", ":7000", "db-1:", "db-1:http", "db-1:70000", ""] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
