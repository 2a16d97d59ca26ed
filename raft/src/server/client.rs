//! The client, for programs that use a cluster but do not run one of its servers.

use std::{borrow::Borrow, fmt, sync::Arc, time::Duration};

use super::{
    call::{Call, ToCluster, reply_of},
    cluster_pin::ClusterPin,
    connection_builder::ConnectionBuilder,
    group_line::{Ask, GroupLine, Target},
    line::Lines,
    look::{Look, fetch_state},
    machine::Replica,
    protocol::{Answer, GroupRequest},
    seen::{ReadConsistency, Seen},
};
use crate::{
    group::GroupId,
    sessions::{Session, SessionOptions},
    typed::{self, CallError, MachineOf as _, State},
};

/// Calls a cluster of [`Server`](super::Server)s from a program that does not run a server itself.
///
/// A client begins with the addresses of some servers of the cluster, and learns the others from them. It sends its
/// requests to the leader. If a server does not answer, the client tries another one, and still no command takes effect
/// twice. It sends nothing to servers of [another cluster](crate::guide::clients#a-client-knows-its-cluster).
///
/// Clones share one connection, and can be used by many threads.
/// ```no_run
/// # use quorate::{Replicated, server::Client};
/// # fn example<R: Replicated>(command: R::Command) -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::<R>::of(["10.0.0.1:7000", "10.0.0.2:7000"]).secret_file("cluster.secret")?.connect();
/// let reply = client.call(command)?;
/// # drop(reply);
/// # Ok(())
/// # }
/// ```
///
/// # Reading
/// There are two ways to read the state. By default, both are linearizable: they see the effect of every command that
/// any client knew to be applied before.
///
/// - [`read`](Self::read) takes a closure, like [`Server::read`](super::Server::read). The closure runs in this
///   program, so a server **sends the whole state to it** each time. Use this for small states and for tools.
/// - [`look`](Self::look) sends a read-only command, which a server answers
///   ([`Replicated::look`](crate::Replicated::look)). The server sends only the reply.
pub struct Client<R: State> {
    line: Arc<dyn Ask>,
    /// The connection to the first server that answers, for reads that do not need the leader.
    nearest: Arc<dyn Ask>,
    seen: Arc<Seen>,
    /// The servers that the user has given, and the connections for groups.
    servers: Arc<(Vec<String>, Arc<Lines>)>,
    session: Session<Replica<R>>,
    timeout: Duration,
}

impl<R: State> ConnectionBuilder<Client<R>> {
    /// Returns the client. It opens a connection only when it is used for the first time.
    #[must_use]
    pub fn connect(self) -> Client<R> {
        let lines = Lines::new(self.tcp, ClusterPin::of_client(self.cluster_id));
        let main = Target::Group(GroupId::MAIN);
        // The main group has its own connections, so that a slow request to another group does not delay it.
        let line = GroupLine::new(lines.separate(), self.addresses.clone(), main.clone());
        Client::over(line, main, Arc::new((self.addresses, lines)), self.timeout)
    }
}

impl<R: State> Client<R> {
    /// Returns a builder for a client of the cluster to which the servers at `addresses` belong. At least one of them
    /// must be running when the client first connects.
    pub fn of<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> ConnectionBuilder<Self> {
        ConnectionBuilder::new(addresses, super::TIMEOUT)
    }

    /// Returns a client for servers that run without a secret. For other servers, use [`of`](Self::of).
    pub fn connect<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Self {
        Self::of(addresses).connect()
    }

    /// Returns the id of the client's cluster. It is `None` until a server has answered, unless it was
    /// [given](ConnectionBuilder::cluster_id). It changes only when the client follows a cluster that was restored or
    /// recovered from its own. Commands that the old cluster has acknowledged may be lost then.
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.servers.1.pin.id()
    }

    /// Returns a client for the [group](super::Server::group) with this name. It shares the connections of this client,
    /// of which there is one to each server.
    ///
    /// The new client looks up the group at the first call. If the group is removed after that, all further calls fail,
    /// even if a new group is created with the same name.
    #[must_use]
    pub fn group<S: State>(&self, name: impl Into<String>) -> Client<S> {
        let (addresses, lines) = &*self.servers;
        let target = Target::Named(name.into(), Arc::default());
        let line = GroupLine::new(Arc::clone(lines), addresses.clone(), target.clone());
        Client::over(line, target, Arc::clone(&self.servers), self.timeout)
    }

    /// Sets how long the cluster remembers the keys of [`call_once`](Self::call_once). Default: one day. See
    /// [`Session::with_key_lifetime`].
    #[must_use]
    pub fn with_key_lifetime(self, lifetime: Duration) -> Self {
        Self { session: self.session.with_key_lifetime(lifetime), ..self }
    }

    fn over(
        line: Arc<dyn Ask>,
        target: Target,
        servers: Arc<(Vec<String>, Arc<Lines>)>,
        timeout: Duration,
    ) -> Self {
        let (addresses, lines) = &*servers;
        let nearest = GroupLine::to_nearest(Arc::clone(lines), addresses.clone(), target);
        let seen = Arc::<Seen>::default();
        let route = ToCluster { line: Arc::clone(&line), seen: Arc::clone(&seen) };
        let session = Session::over(Arc::new(route), SessionOptions::default());
        Self { line, nearest, seen, servers, session, timeout }
    }

    /// Sends a command, waits until the cluster has applied it, and returns the reply. The command takes effect exactly
    /// once, even if the client has to send it several times.
    ///
    /// # Errors
    /// [`CallError`]. Its method [`may_have_taken_effect`](CallError::may_have_taken_effect) tells whether it is
    /// possible that the command was applied, or will still be applied.
    pub fn call(&self, command: impl Borrow<R::Command>) -> Result<R::Reply, CallError> {
        self.propose(command)?.wait(self.timeout)
    }

    /// Like [`call`](Self::call), but the command takes effect only once for each `key` that you choose, such as the
    /// number of an order. This is also true if this program is restarted, or if another program calls with the same
    /// key.
    ///
    /// **The cluster remembers keys for one day**, unless you [set another time](Self::with_key_lifetime). After
    /// that, a call with the same key is a new one, and takes effect again. See [`Session::call_once`].
    ///
    /// # Errors
    /// The same as [`call`](Self::call). It is safe to call again with the same key.
    pub fn call_once(
        &self,
        key: impl AsRef<[u8]>,
        command: impl Borrow<R::Command>,
    ) -> Result<R::Reply, CallError> {
        let command = typed::encode(command.borrow())?;
        reply_of(self.session.call_once(key.as_ref().to_vec(), command, self.timeout), Some(&*self.line))
    }

    /// Sends a command without waiting for the reply. A thread can wait for the returned [`Call`], or a task can await
    /// it as a future.
    ///
    /// # Errors
    /// [`CallError::Encoding`] if the command cannot be encoded.
    pub fn propose(&self, command: impl Borrow<R::Command>) -> Result<Call<R>, CallError> {
        let ticket = self.session.propose(typed::encode(command.borrow())?);
        Ok(Call::new(ticket, Some(Arc::clone(&self.line))))
    }

    /// Sends a [read-only command](crate::Replicated::look) to a server, and returns the reply. This is linearizable,
    /// and cheaper than [`call`](Self::call), because nothing is written to the log.
    ///
    /// # Errors
    /// [`CallError`], which is [`NotReadOnly`](CallError::NotReadOnly) if the command would change the state.
    pub fn look(&self, command: impl Borrow<R::Command>) -> Result<R::Reply, CallError> {
        self.query(command)?.wait(self.timeout)
    }

    /// Like [`look`](Self::look), but does not wait. A thread can wait for the returned [`Look`], or a task can await
    /// it as a future.
    ///
    /// # Errors
    /// [`CallError::Encoding`] if the command cannot be encoded.
    pub fn query(&self, command: impl Borrow<R::Command>) -> Result<Look<R>, CallError> {
        let request = GroupRequest::Look(typed::encode(command.borrow())?);
        Ok(Look::new(Arc::clone(&self.line), request, Arc::clone(&self.seen)))
    }

    /// Like [`look`](Self::look), but `consistency` determines how current the reply must be. A reply that may be out
    /// of date is cheaper, and some do not need a leader:
    ///
    /// If the read need not be linearizable, the client asks the first server that it was [given](Self::of), and
    /// continues to use it as long as it answers. So put the nearest server first in the list.
    ///
    /// # Errors
    /// The same as [`look`](Self::look).
    pub fn look_at(
        &self,
        consistency: ReadConsistency,
        command: impl Borrow<R::Command>,
    ) -> Result<R::Reply, CallError> {
        if consistency == ReadConsistency::Linearizable {
            return self.look(command);
        }
        let command = typed::encode(command.borrow())?;
        let (line, seen) = (Arc::clone(&self.nearest), Arc::clone(&self.seen));
        Look::<R>::at(line, command, consistency, seen).wait(self.timeout)
    }

    /// Like [`look`](Self::look), but the server answers only when the reply differs from `seen`. This way, the program
    /// learns of a change at once, and does not have to poll:
    ///
    /// ```no_run
    /// # use quorate::{Replicated, server::Client, typed::CallError};
    /// # fn example<R: Replicated>(client: &Client<R>, temperature: &R::Command, show: fn(&R::Reply)) -> Result<(), CallError> {
    /// let mut seen = client.look(temperature)?;
    /// loop {
    ///     show(&seen);
    ///     seen = match client.look_when_changed(temperature, &seen) {
    ///         Err(CallError::NotYet) => continue,
    ///         reply => reply?,
    ///     };
    /// }
    /// # }
    /// ```
    ///
    /// The reply is never older than `seen`, even if the client has switched to another server of its cluster. If the
    /// state changes quickly, the client sees only the result of several changes. If it must see every change, keep a
    /// history in the state, as the example `watch` does.
    ///
    /// The server compares the encoded replies. If they contain a `HashMap`, the order of its entries may differ, and
    /// then the reply seems to have changed. The same happens if the server's replies have other fields than this
    /// program's. Each pending call of this kind uses a connection of its own.
    ///
    /// # Errors
    /// [`CallError::NotYet`] if the reply has not changed until the timeout: in that case, call this again. Otherwise
    /// the same as [`look`](Self::look).
    pub fn look_when_changed(
        &self,
        command: impl Borrow<R::Command>,
        seen: &R::Reply,
    ) -> Result<R::Reply, CallError> {
        self.query_when_changed(command, seen)?.wait(self.timeout)
    }

    /// Like [`look_when_changed`](Self::look_when_changed), but does not wait. A thread can wait for the returned
    /// [`Look`], or a task can await it as a future.
    ///
    /// # Errors
    /// [`CallError::Encoding`] if the command or the reply cannot be encoded.
    pub fn query_when_changed(
        &self,
        command: impl Borrow<R::Command>,
        seen: &R::Reply,
    ) -> Result<Look<R>, CallError> {
        let (command, seen) = (typed::encode(command.borrow())?, typed::encode(seen)?);
        Ok(Look::when_changed(&self.line, command, seen, self.timeout, Arc::clone(&self.seen)))
    }

    /// Fetches the whole state, passes it to `look`, and returns the result. The read is linearizable. Use
    /// [`look`](Self::look) for all but small states, because **the server sends the whole state to this program**.
    ///
    /// # Errors
    /// [`CallError`], which is [`ReadFailed`](CallError::ReadFailed) if the state does not fit into a message.
    pub fn read<T>(&self, look: impl FnOnce(&R::View) -> T) -> Result<T, CallError> {
        match fetch_state(Arc::clone(&self.line), Arc::clone(&self.seen), self.timeout)? {
            Answer::State(state) => Ok(look(&R::Machine::decode_view(&state)?)),
            _ => Err(CallError::Misunderstood),
        }
    }
}

impl<R: State> Clone for Client<R> {
    fn clone(&self) -> Self {
        Self {
            line: Arc::clone(&self.line),
            nearest: Arc::clone(&self.nearest),
            seen: Arc::clone(&self.seen),
            servers: Arc::clone(&self.servers),
            session: self.session.clone(),
            timeout: self.timeout,
        }
    }
}

impl<R: State> fmt::Debug for Client<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("session", &self.session).finish_non_exhaustive()
    }
}
