//! Starts the [dashboard](crate::dashboard) of a server.

#![allow(clippy::disallowed_types, reason = "the HTTP port is not simulated")]

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
};

use super::{Server, ServerBuilder, builder::Settings};
use crate::{
    dashboard::{Dashboard, Pages},
    error::ServerError,
    state::State,
    tcp::internals::retry_bind,
};

impl<R> ServerBuilder<R> {
    /// Serves a web page that shows the status of the cluster. For the address `127.0.0.1:8080`, open
    /// `http://127.0.0.1:8080` in a browser.
    ///
    /// The page covers the whole cluster: each server's role, log positions, lag and disk; command rate and
    /// latency over the last hour; elections, membership changes and warnings; and the groups. The same port
    /// serves `/metrics` for Prometheus, `/status.json` for scripts, and the `/livez` and `/readyz` probes
    /// (`docs/guide/operations.md`). One server with a dashboard is enough. If every server has one, a
    /// dashboard is available as long as any server is running.
    ///
    /// The dashboard is read-only but unauthenticated, so anyone who can reach the address can view it.
    /// Choose a loopback address and tunnel to it with `ssh -L 8080:127.0.0.1:8080 server`. For any other
    /// address, the server logs a warning.
    pub fn dashboard(mut self, address: impl Into<String>) -> Self {
        self.settings.dashboard = Some(address.into());
        self
    }
}

impl Settings {
    /// Binds the dashboard port. Runs first, so that `start` fails early if the port is in use.
    pub(super) fn listen_for_browsers(&self) -> Result<Option<TcpListener>, ServerError> {
        let Some(address) = &self.dashboard else { return Ok(None) };
        let listening = retry_bind(|| TcpListener::bind(address));
        listening.map(Some).map_err(|cause| ServerError::Listen { address: address.clone(), cause })
    }
}

impl<R: State> Server<R> {
    /// Returns the address of the [dashboard](ServerBuilder::dashboard).
    #[must_use]
    pub fn dashboard_address(&self) -> Option<SocketAddr> {
        self.threads.lock().dashboard.as_ref().map(Dashboard::address)
    }

    /// Serves the dashboard on the given listener, if any.
    pub(super) fn serve_dashboard(
        &self,
        browsers: Option<TcpListener>,
        logger: slog::Logger,
    ) -> Result<(), ServerError> {
        let Some(listener) = browsers else { return Ok(()) };
        let pages = Pages::new(Arc::clone(&self.reporter), Arc::clone(&self.metadata), self.metrics.clone());
        self.threads.lock().dashboard =
            Some(Dashboard::start(listener, pages, logger).map_err(ServerError::Thread)?);
        Ok(())
    }
}
