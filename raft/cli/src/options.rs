//! The command line.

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

/// The options that all commands have.
#[derive(Args, Debug)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Options {
    /// A server of the cluster, which knows the others. You can name several, separated by commas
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
    /// The id of the cluster, as `quorate status` shows it. Nothing is sent to servers of other clusters
    #[arg(long, global = true, env = "QUORATE_CLUSTER_ID", value_name = "ID")]
    cluster_id: Option<String>,
    /// The file with an admin's secret, or with the cluster's
    #[arg(long, global = true, env = "QUORATE_SECRET_FILE", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// If the servers use certificates: the certificate of the cluster's authority, as PEM
    #[arg(long, global = true, env = "QUORATE_AUTHORITY", value_name = "FILE")]
    authority: Option<PathBuf>,
    /// A certificate for the DNS name admin.quorate that the authority has signed
    #[arg(long, global = true, env = "QUORATE_CERTIFICATE", value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// The key of the certificate
    #[arg(long, global = true, env = "QUORATE_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Print JSON. For status, members, groups, verify and inspect
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Do not ask for confirmation. For scripts
    #[arg(long, short, global = true)]
    pub(crate) yes: bool,
    /// How long to wait for the end of an operation. After that, the cluster continues it without this
    /// command [default: until it is done]
    #[arg(long, global = true, value_name = "TIME", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

impl Options {
    /// Only this checks the options for the connection, so that wrong variables in the environment disturb no
    /// other command.
    pub(crate) fn admin(&self) -> Result<Admin, Failure> {
        let usage = |text: &str| Err(Failure::Usage(text.to_owned()));
        if self.servers.is_empty() {
            return usage(
                "name a server of the cluster with --server, or in the environment variable QUORATE_SERVER",
            );
        }
        if let Some(wrong) = self.servers.iter().find(|server| !is_address(server)) {
            return usage(&invalid_address(wrong));
        }
        let builder = match self.cluster_id.as_ref().map(|id| u64::from_str_radix(id, 16)) {
            None => Admin::builder(&self.servers),
            Some(Ok(id)) => Admin::builder(&self.servers).cluster_id(id),
            Some(Err(_)) => {
                return usage("write --cluster-id as the 16 hexadecimal digits that `quorate status` shows");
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
  0  done
  1  refused, or failed
  2  the command line is wrong, or there is no terminal to ask for confirmation
  3  no server can be reached, none accepts the secret or the certificate, or none knows a leader
  4  not finished before the timeout; the cluster continues the operation if a server has accepted it
  5  a problem was found (status, verify, inspect), or a restore or a recovery would lose data";

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show the state of the servers, and what is wrong
    Status,
    /// Show the members of a group, and how far each of them is, as the leader sees it
    Members {
        /// The group
        #[arg(long, value_name = "NAME", default_value = MAIN_GROUP)]
        group: String,
    },
    /// Show the groups of the cluster: where they are, and which servers lead them
    Groups,
    #[command(flatten)]
    Operation(OperationCommand),
    /// Compare the states of the replicas of all groups now. Exits with 5 unless all of them are shown to be
    /// equal
    Verify {
        /// Compare only the replicas of this group
        #[arg(long, value_name = "NAME")]
        group: Option<String>,
    },
    /// Show the contents of a server's log, or of a backup, and whether it is damaged. Changes nothing, so
    /// the server may be running
    Inspect {
        /// The directory of a server, or a backup
        #[arg(value_name = "PATH")]
        path: PathBuf,
    },
    /// Write the state of the whole cluster to a file on this machine. The cluster keeps working
    Backup {
        /// The new file, a pipe, or - for the standard output
        file: PathBuf,
    },
    /// Start a new cluster from a backup: creates the directory of its first server
    Restore {
        /// The file that `quorate backup` has written, a pipe, or - for the standard input
        file: PathBuf,
        /// The new directory. It must be empty, or not exist yet
        directory: PathBuf,
        /// Create the cluster even if the backup lacks groups. They begin empty
        #[arg(long)]
        accept_loss: bool,
    },
    /// Continue after a majority of the servers has lost its data, or after damage that they cannot repair:
    /// shows what the remaining servers have, and creates a new cluster from it
    Recover {
        /// The directories of all remaining servers, even damaged ones. Copy those of other machines to this
        /// one first
        #[arg(required = true, value_name = "DIRECTORY")]
        survivors: Vec<PathBuf>,
        /// Create the first server of the new cluster in this directory. It must be empty, or not exist yet.
        /// Without this option, nothing is changed
        #[arg(long, value_name = "DIRECTORY")]
        into: Option<PathBuf>,
        /// Create the cluster even if entries or groups are known to be lost. `--yes` does not imply this
        #[arg(long, requires = "into")]
        accept_loss: bool,
    },
    /// Create the secret of a cluster, or derive that of an admin or a client from it
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Print completions for a shell, for example: quorate completions bash > /etc/bash_completion.d/quorate
    Completions {
        /// The shell
        shell: Shell,
    },
}

/// The commands that have the cluster execute an operation.
#[derive(Subcommand, Debug)]
pub(crate) enum OperationCommand {
    /// Make a read replica a voter, or wait until a server that is joining has become one
    Promote {
        /// The server's address, or its id, such as n3
        server: String,
    },
    /// Make a voter a read replica, which serves reads and has no vote
    Demote {
        /// The server's address, or its id, such as n3
        server: String,
    },
    /// Remove a server for good
    Remove {
        /// The server's address, or its id, such as n3
        server: String,
    },
    /// Let a server, usually a new read replica, take the place of another one, and remove that one for good
    Replace {
        /// The address of the server to remove, or its id, such as n3
        old: String,
        /// The address or the id of the new server, which was started with `join` and `learner`
        new: String,
        /// Move only the replica of this group, from one server of the cluster to another
        #[arg(long, value_name = "NAME")]
        group: Option<String>,
    },
    /// Transfer leadership to another server
    Transfer {
        /// The server's address, or its id, such as n3
        server: String,
        /// The group
        #[arg(long, value_name = "NAME", default_value = MAIN_GROUP)]
        group: String,
    },
    /// Distribute the leaders of the groups evenly among the servers with the highest priority
    BalanceLeaders,
    /// Replace the state of a replica that differs with a copy from a server that you choose
    Rebuild {
        /// The server whose state is wrong: its address, or its id, such as n3
        server: String,
        /// The server whose state is right
        #[arg(long, value_name = "SERVER")]
        from: String,
        /// The group
        #[arg(long, value_name = "NAME", default_value = MAIN_GROUP)]
        group: String,
    },
    /// Skip the command at which all replicas of a group have failed, for good. `status` shows its index
    Skip {
        /// The index of the command in the log
        index: u64,
        /// The group
        #[arg(long, value_name = "NAME", default_value = MAIN_GROUP)]
        group: String,
    },
}

/// Parses a time such as `30s` or `5m`.
fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|_| "write it as in 30s, 5m or 2h".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn an_address_has_a_port() {
        for good in ["10.0.0.1:7000", "db-1:7000", "[::1]:7000"] {
            assert!(is_address(good), "{good}");
        }
        for bad in ["10.0.0.1", ":7000", "db-1:", "db-1:http", "db-1:70000", ""] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
