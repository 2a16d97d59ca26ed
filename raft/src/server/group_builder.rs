//! Starts named groups: further replicated states of a server, each with its own Raft group.

use std::{any::type_name, sync::Arc, time::Duration};

use crate::{
    client::Group,
    cluster::ClusterAgent,
    error::ServerError,
    group::GroupId,
    node::internals::{ThreadRole, check_settings},
    replica::GroupConfig,
    transport::Transport,
    typed::State,
};

/// Configures and starts groups on this server. [`Server::group`](super::Server::group) returns one.
#[must_use = "call `start` to run the group"]
pub struct GroupBuilder {
    cluster: Arc<ClusterAgent>,
    names: Vec<String>,
    on: Vec<String>,
    timeout: Duration,
    config: GroupConfig,
}

impl GroupBuilder {
    pub(super) fn new(cluster: &Arc<ClusterAgent>, name: String) -> Self {
        let (cluster, config) = (Arc::clone(cluster), cluster.config.for_named_group());
        Self { cluster, names: vec![name], on: Vec::new(), timeout: Duration::MAX, config }
    }

    /// Adds more groups, which [`start_all`](Self::start_all) starts together with the first one. Creating a thousand
    /// groups at once takes no longer than creating one.
    ///
    /// ```no_run
    /// # use quorate::{Replicated, Server, server::ServerError};
    /// # fn example<R: Replicated + Default>(server: &Server<()>) -> Result<(), ServerError> {
    /// let shards = server.group("shard-0").and((1..1000).map(|shard| format!("shard-{shard}")));
    /// let shards = shards.start_all(|_name| R::default())?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn and<N: Into<String>>(mut self, names: impl IntoIterator<Item = N>) -> Self {
        self.names.extend(names.into_iter().map(Into::into));
        self
    }

    /// Sets the servers on which the group has its replicas. They are given by their addresses or their ids (`n3`).
    ///
    /// Without this, a group has a replica on each server if the cluster has up to three servers, three replicas if it
    /// has four, and five replicas if it has five servers or more. The servers with the fewest replicas are chosen
    /// first. The choice is adapted when servers join or leave the cluster.
    ///
    /// This has an effect only when the group is created.
    pub fn on<A: Into<String>>(mut self, servers: impl IntoIterator<Item = A>) -> Self {
        self.on = servers.into_iter().map(Into::into).collect();
        self
    }

    /// Sets how long [`start`](Self::start) waits until the servers have agreed that the group exists. By default it
    /// waits without a limit.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Changes the settings of the group's replica on this server. See [`GroupConfig`] for the defaults.
    pub fn configure(mut self, change: impl FnOnce(&mut GroupConfig)) -> Self {
        change(&mut self.config);
        self
    }

    /// Starts the group. `state` is the initial state, which must be the same on all servers. If no server has created
    /// the group yet, this creates it. Otherwise the group continues with the state that it has.
    ///
    /// **Call this on every server of the cluster**, including those that have no replica of the group. Replicas can
    /// move to other servers, and a server runs a replica only if its program has started the group.
    ///
    /// If this program has already started the group, this returns the same group, and `state` has no effect.
    /// In any case, it first waits until a majority of the servers has confirmed that the group still exists.
    ///
    /// If the state panics while it applies a command, its replica [stops applying](crate::node::Failure). Other groups
    /// continue. [`Group::status`] tells the reason.
    ///
    /// # Errors
    /// [`ServerError`], whose message says what to do.
    pub fn start<R: State>(self, state: R) -> Result<Group<R>, ServerError> {
        Ok(self.start_all(move |_| state.clone())?.swap_remove(0))
    }

    /// Like [`start`](Self::start), for all [names](Self::and). `state` returns the initial state of the group with the
    /// given name.
    ///
    /// # Errors
    /// The same as [`start`](Self::start). Some of the groups may have been started in this case. It is safe to start
    /// them again.
    pub fn start_all<R: State>(self, mut state: impl FnMut(&str) -> R) -> Result<Vec<Group<R>>, ServerError> {
        if ThreadRole::is_any() {
            // This waits for the metadata, which may need this thread.
            let reason = "a closure or a method of a state cannot start a group: return first, and start it afterwards";
            return Err(ServerError::Config(reason.to_owned()));
        }
        // Otherwise the group would be created, and then wait for this replica.
        let max_bytes =
            self.cluster.context.transport.as_ref().map_or(usize::MAX, |it| it.sender().max_message_bytes());
        check_settings(&self.config.raft, &self.config.node, max_bytes)?;
        let groups = self.cluster.find_or_create(&self.names, &self.on, type_name::<R>(), self.timeout)?;
        let open = |(name, group): (&String, GroupId)| {
            let slot = self.cluster.open_group(group, name, self.config.clone(), state(name))?;
            Ok(Group::local(slot, &self.cluster.pool))
        };
        self.names.iter().zip(groups).map(open).collect()
    }
}
