//! Connection options for applications that do not run a server.

use std::{
    fmt,
    marker::PhantomData,
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

use crate::{
    connection::{ClusterPin, ConnectionPool},
    tcp::{Secret, SecretError, TcpOptions},
};

/// Configures how a [`Client`](crate::Client) or an [`Admin`](crate::admin::Admin) connects to its cluster.
/// [`Client::builder`](crate::Client::builder) and [`Admin::builder`](crate::admin::Admin::builder) return
/// one.
#[must_use = "call `build` to use it"]
pub struct ClientBuilder<T> {
    addresses: Vec<String>,
    tcp: TcpOptions,
    pub(crate) timeout: Duration,
    cluster_id: Option<u64>,
    connects: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for ClientBuilder<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl<T> ClientBuilder<T> {
    pub(crate) fn new<A: Into<String>>(addresses: impl IntoIterator<Item = A>, timeout: Duration) -> Self {
        let addresses = addresses.into_iter().map(Into::into).collect();
        Self { addresses, tcp: TcpOptions::default(), timeout, cluster_id: None, connects: PhantomData }
    }

    pub(crate) fn into_client_pool(self) -> Arc<ConnectionPool> {
        let pin = ClusterPin::of_client(self.cluster_id, self.addresses.clone());
        self.into_pool(pin)
    }

    pub(crate) fn into_admin_pool(self) -> Arc<ConnectionPool> {
        let pin = ClusterPin::of_admin(self.cluster_id);
        self.into_pool(pin)
    }

    fn into_pool(self, pin: ClusterPin) -> Arc<ConnectionPool> {
        ConnectionPool::new(self.tcp, Weak::new(), pin, move || self.addresses.clone())
    }

    /// Reads a client, admin or cluster secret from a file. The secret determines which requests are allowed
    /// (`docs/guide/security.md`). The file is reloaded for each new connection.
    ///
    /// # Errors
    /// [`SecretError`] if the file cannot be read, or does not contain a secret.
    pub fn secret_file(self, path: impl AsRef<Path>) -> Result<Self, SecretError> {
        Ok(self.secret(Secret::from_file(path)?))
    }

    /// Like [`secret_file`](Self::secret_file), for a secret that is not in a file.
    pub fn secret(mut self, secret: Secret) -> Self {
        self.tcp.secret = Some(secret);
        self
    }

    /// Authenticates with a certificate signed by the cluster's CA instead of a secret. An admin certificate
    /// needs the DNS name [`Tls::ADMIN`](crate::tcp::Tls::ADMIN).
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::tcp::Tls) -> Self {
        self.tcp.tls = Some(tls.for_servers());
        self
    }

    /// Sets the expected cluster ID. [`Server::cluster_id`](crate::Server::cluster_id) returns it, and
    /// `quorate status` shows it in hexadecimal. By default, the client adopts the cluster ID of the first
    /// server that responds. A [`Client`](crate::Client) rejects a single-server cluster if another of its addresses
    /// responds as a different cluster within three seconds. An [`Admin`](crate::admin::Admin) does not check this.
    ///
    /// Servers of other clusters are skipped. If all servers belong to other clusters, a call fails immediately with
    /// [`OtherCluster`](crate::CallError::OtherCluster). If some are down, it times out with
    /// [`Unreachable`](crate::CallError::Unreachable). Both errors contain the IDs. A command that may already have
    /// been sent fails with [`Unknown`](crate::CallError::Unknown).
    ///
    /// Requests are sent only to this cluster. Set the ID in production, so that clients cannot end up in
    /// different clusters: see the guide (`docs/guide/clients.md`).
    pub fn cluster_id(mut self, id: u64) -> Self {
        self.cluster_id = Some(id);
        self
    }

    /// Sets the request timeout. Default: 10 seconds for a [`Client`](crate::Client), and 5 seconds for an
    /// [`Admin`](crate::admin::Admin). An [operation](crate::admin::Operation) fails if no leader is found to
    /// start it within this time. Once started, it has no time limit. [`Duration::MAX`] disables the timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}
