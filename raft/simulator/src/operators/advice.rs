//! Simulates an operator who follows the advice in the error message when a server exits.

use std::time::Duration;

use quorate::{
    log::OpenError,
    node::{StartError, StopReason},
    server::{JoinError, ServerError},
    tcp::TcpError,
};

use super::Operators;
use crate::{
    context::{local, names},
    corruption::repairs::Repairs,
    counts::Count,
    servers::{
        api::Bootstrap,
        hosts::{Directory, Host, Hosts},
        logger::Logs,
        program::Exit,
    },
    workload::releases,
};

/// The minimum time that an operator takes to read an error and follow its advice.
const REACTION_TIME_MIN: Duration = Duration::from_millis(200);
/// The maximum time that an operator takes to read an error and follow its advice.
const REACTION_TIME_MAX: Duration = Duration::from_secs(2);

impl Exit {
    /// Returns whether a disk fault on `host` explains this exit, whose message is `text`.
    fn is_explained_by_disk(&self, text: &str, host: &Host, has_state_on_disk: bool) -> bool {
        let history = &host.disk_history;
        let has_failed = host.has_disk_fault() || (history.has_bad_block && text.contains("cannot write to"));
        match self {
            Self::Stopped(StopReason::Hung(_)) => history.has_stalled,
            Self::Stopped(StopReason::Storage(_)) if text.contains("can only be repaired at startup") => true,
            // As documented on `OnDiskStateMachine`, an error from the user's database stops the server.
            Self::Stopped(StopReason::State(_)) if has_state_on_disk && history.was_exhausted => true,
            Self::Stopped(_) => self.blames_disk() && has_failed,
            // When disk space or file descriptors run out, a running server must wait, but a starting server
            // may exit with an error.
            Self::NotStarted(_) | Self::GroupNotStarted(_) => {
                self.blames_disk() && (has_failed || history.was_exhausted)
            }
        }
    }

    /// Returns whether the exit reports a failed file operation.
    fn blames_disk(&self) -> bool {
        let of_log = |error: &OpenError| matches!(error, OpenError::Io { .. } | OpenError::Gone(_));
        let of_node = |error: &StartError| match error {
            StartError::Storage(_) | StartError::State(_) => true,
            // Restoring an on-disk state machine writes files.
            StartError::Restore(error) => error.to_string().contains("the simulated disk"),
            _ => false,
        };
        match self {
            Self::NotStarted(
                ServerError::Directory { .. } | ServerError::Network(TcpError::Incarnations { .. }),
            ) => true,
            Self::NotStarted(ServerError::Log(error)) | Self::GroupNotStarted(ServerError::Log(error)) => {
                of_log(error)
            }
            Self::NotStarted(ServerError::Node(error)) | Self::GroupNotStarted(ServerError::Node(error)) => {
                of_node(error)
            }
            Self::NotStarted(ServerError::Stopped(reason)) | Self::Stopped(reason) => {
                matches!(reason, StopReason::Storage(_) | StopReason::State(_))
            }
            Self::NotStarted(_) | Self::GroupNotStarted(_) => false,
        }
    }
}

/// Returns whether the error reports corrupt or missing files.
const fn reports_corruption(error: &ServerError) -> bool {
    matches!(error, ServerError::Corrupt { .. } | ServerError::Log(OpenError::Corrupt(_)))
}

impl Operators {
    /// Upgrades a server when the leader's log output advises it. This happens if the server joined just
    /// before a new version was activated.
    pub(super) fn follow_update_advice(&mut self, hosts: &mut Hosts) {
        let Some(advice) = local::<Logs>().borrow_mut().update_advice.take() else { return };
        let is_named = |at: &usize| {
            !hosts[*at].options.is_latest
                && hosts[*at].status().is_some_and(|status| advice.starts_with(&format!(" {} ", status.node)))
        };
        if let Some(at) = hosts.wanted().into_iter().find(is_named) {
            hosts.install(at, true, self.reading_time());
        }
    }

    /// Follows the advice in a server's exit error. Reports a violation unless a fault or operation that
    /// affected this process explains this kind of exit.
    pub(crate) fn follow_advice(&mut self, hosts: &mut Hosts, repairs: &Repairs, at: usize, exit: &Exit) {
        let text = match exit {
            Exit::Stopped(StopReason::Requested) => return,
            Exit::NotStarted(error) => error.to_string(),
            Exit::GroupNotStarted(error) => error.to_string(),
            Exit::Stopped(reason) => reason.to_string(),
        };
        self.context.note(format!("{} exits: {text}", names::server(at)));
        if let Some(problem) = explain_rejected_state(exit) {
            self.context.violate(0, "validity of the initial state", problem);
            return;
        }
        self.context.count(Count::AdviceTaken);
        hosts.disturb();
        hosts[at].start_at = Some(self.context.now() + self.reading_time());
        let host = &mut hosts[at];
        let is_explained = match exit {
            Exit::NotStarted(ServerError::Removed) | Exit::Stopped(StopReason::Removed) => {
                self.on_removed(hosts, at)
            }
            Exit::NotStarted(ServerError::ApplicationTooOld { .. })
            | Exit::GroupNotStarted(ServerError::ApplicationTooOld { .. })
            | Exit::Stopped(StopReason::UnknownCommand { .. } | StopReason::Restore(_))
                if text.contains("only supports up to version") =>
            {
                // Do not rely on `options` here: an upgrade may have changed them while the previous release
                // was still running.
                host.options.is_latest = true;
                releases::runs_earlier(host.machine.host())
            }
            Exit::NotStarted(ServerError::Join(error)) => self.on_rejection(hosts, at, error),
            Exit::NotStarted(ServerError::RivalCluster { address, .. }) => self.on_rival(host, address),
            _ if text.contains("the new database differs") => {
                host.needs_original_state = true;
                // Only a group's initial voters replay its log into a new database. The others get a snapshot.
                host.options.has_later_state && !hosts.is_younger_than_groups(at)
            }
            Exit::NotStarted(error)
                if matches!(error, ServerError::TimedOut { .. })
                    || text.contains("`cluster` list does not contain") =>
            {
                correct_addresses(hosts, at);
                true
            }
            Exit::NotStarted(ServerError::NotRepaired { .. }) => {
                local::<Logs>().borrow_mut().corruption_warnings.insert(host.machine.host());
                // The error says which servers must be started, or could not be reached.
                correct_addresses(hosts, at);
                repairs.may_wait()
            }
            _ if exit.is_explained_by_disk(&text, host, self.context.is_on_disk()) => true,
            // If a small file is entirely unreadable, the server cannot distinguish a bad page from a
            // transient disk failure.
            Exit::NotStarted(ServerError::Directory { .. }) => self.on_corrupt(hosts, at),
            Exit::NotStarted(error) if reports_corruption(error) => self.on_corrupt(hosts, at),
            _ => false,
        };
        if !is_explained {
            self.context.violate(0, "no unexpected server exits", format!("{}: {text}", names::server(at)));
        }
    }

    fn reading_time(&mut self) -> Duration {
        self.random.duration(REACTION_TIME_MIN, REACTION_TIME_MAX)
    }

    /// Handles a server that exited because it was removed. Returns whether the removal is plausible.
    fn on_removed(&mut self, hosts: &mut Hosts, at: usize) -> bool {
        if self.is_removing(at) {
            self.retire(hosts, at);
            return true;
        }
        // An unrequested removal is legitimate if the join timed out, or if the directory was restored from a
        // stale copy, which may belong to a member that has since been replaced.
        let is_possible = !hosts[at].is_established || hosts[at].directory == Directory::Restored;
        self.start_as_new_member(hosts, at);
        is_possible
    }

    /// Follows the advice in a corruption error: if the cluster has a leader without this server, restarts it
    /// with an empty directory, `join` and `take_over`. Returns whether the directory really was corrupted.
    fn on_corrupt(&mut self, hosts: &mut Hosts, at: usize) -> bool {
        let is_corrupt = matches!(hosts[at].directory, Directory::Corrupt(_));
        if is_corrupt && hosts.leader_of(0).is_some() {
            self.start_as_new_member(hosts, at);
            hosts.on_data_lost();
        }
        is_corrupt
    }

    /// Removes the address of another cluster's server from a standalone server's bootstrap list. Returns
    /// whether the simulation has ever started a server of another cluster.
    fn on_rival(&self, host: &mut Host, rival: &str) -> bool {
        let (Bootstrap::Create(list) | Bootstrap::Join(list)) = &host.options.bootstrap;
        let others = list.iter().filter(|address| *address != rival).cloned().collect();
        host.options.bootstrap = Bootstrap::Join(others);
        let counts = &self.context.lock().counts;
        counts.of(Count::ForeignServers) + counts.of(Count::OldServersReturned) > 0
    }

    /// Handles a server that cannot create or join its cluster. Returns whether the failure is legitimate.
    fn on_rejection(&mut self, hosts: &mut Hosts, at: usize, error: &JoinError) -> bool {
        let members = hosts.members_except(at);
        let was_settled = hosts.was_settled;
        let host = &mut hosts[at];
        if let JoinError::ListChanged { earlier } = error {
            if earlier.contains(&host.options.address) {
                host.options.bootstrap = Bootstrap::Create(earlier.clone());
            } else {
                self.start_as_new_member(hosts, at);
            }
        } else if let JoinError::ClusterExists { address } = error {
            host.options.bootstrap = Bootstrap::Join(vec![address.to_owned()]);
            host.options.takes_over = host.was_member;
        } else if matches!(error, JoinError::DataLost { .. }) && !members.is_empty() {
            host.options.bootstrap = Bootstrap::Join(members);
            host.options.takes_over = true;
        } else if let JoinError::MemberDataLost { .. } = error {
            if was_settled {
                return false;
            }
            self.bootstrap_again(hosts);
        } else if let JoinError::AddressTaken { .. } = error {
            host.options.takes_over = true;
        } else if let JoinError::InitialStatesDiffer { .. } | JoinError::InitialStateChanged { .. } = error {
            return false;
        } else if let JoinError::Rejected { address, reason } = error
            && reason.contains("configured to run alone")
        {
            prepare_growth(hosts, address, at);
        } else if let JoinError::Rejected { reason, .. } = error {
            if reason.contains("version") {
                host.options.is_latest = true;
            } else {
                // The address still belongs to the previous server on this host.
                host.options.takes_over = true;
            }
        } else {
            correct_addresses(hosts, at);
        }
        true
    }

    /// Empties the server's directory and starts it with `join`, as the error advises.
    fn start_as_new_member(&mut self, hosts: &mut Hosts, at: usize) {
        let delay = self.reading_time();
        let members = hosts.members_except(at);
        hosts.empty(at, delay);
        let options = &mut hosts[at].options;
        options.bootstrap = Bootstrap::Join(members);
        options.takes_over = true;
    }

    /// Empties the directories of all initial members and restarts them, as the error advises.
    fn bootstrap_again(&mut self, hosts: &mut Hosts) {
        self.context.note("all initial members bootstrap again");
        let initial_members = hosts.initial_members();
        for at in 0..initial_members.len() {
            let delay = self.reading_time();
            hosts.empty(at, delay);
            let host = &mut hosts[at];
            host.options.bootstrap = Bootstrap::Create(initial_members.clone());
            host.options.takes_over = false;
            host.was_member = false;
            host.copy = None;
        }
        hosts.emptied_initial_members = 0;
    }
}

/// Restarts the standalone server at `address` with `join`. That server gave this advice when it rejected the
/// server on host `joiner`.
fn prepare_growth(hosts: &mut Hosts, address: &str, joiner: usize) {
    let sole = hosts.iter().position(|host| host.options.address == address);
    let seed = hosts[joiner].address();
    // Another joiner may already have caused the restart, or the server may belong to another cluster.
    if !sole.is_some_and(|sole| hosts.allow_growth(sole, seed)) {
        correct_addresses(hosts, joiner);
    }
}

/// Updates a server's bootstrap list with the current addresses of the other members.
fn correct_addresses(hosts: &mut Hosts, at: usize) {
    let members = hosts.members_except(at);
    let initial_members = hosts.initial_members();
    let was_settled = hosts.was_settled;
    let host = &mut hosts[at];
    match host.options.bootstrap {
        Bootstrap::Create(_) if !was_settled => {
            host.options.bootstrap = Bootstrap::Create(initial_members);
        }
        _ if members.is_empty() => {}
        _ => {
            host.options.bootstrap = Bootstrap::Join(members);
            host.options.takes_over |= host.was_member;
        }
    }
}

/// Describes the problem if a server exits because the library rejects a workload's initial state.
fn explain_rejected_state(exit: &Exit) -> Option<String> {
    match exit {
        Exit::NotStarted(ServerError::InitialStateTooLarge { max_bytes })
        | Exit::GroupNotStarted(ServerError::InitialStateTooLarge { max_bytes }) => Some(format!(
            "`TypedWorkload::state` returns more than the {max_bytes} bytes that a group can start with; return \
             a smaller state"
        )),
        Exit::NotStarted(ServerError::Join(JoinError::InitialStatesDiffer { .. })) => Some(
            "the servers cannot create a cluster from different initial states; return equal states from \
             `TypedWorkload::state`"
                .to_owned(),
        ),
        _ => None,
    }
}
