//! Provides the [dashboard](crate::dashboard) with the data of the cluster.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
    sync::Arc,
};

use super::{
    GroupOverview, Server, ServerBuilder, ServerError, ServerReport,
    builder::Settings,
    groups::Groups,
    operator::Operator,
    protocol::{Answer, Request},
    running::Running,
};
use crate::{
    consensus::NodeId,
    dashboard::{Cluster, Dashboard},
    group::GroupId,
    runtime::Outcome,
    typed::State,
};

impl<R> ServerBuilder<R> {
    /// Serves a web page that shows the status of the cluster. For the address `127.0.0.1:8080`, open
    /// `http://127.0.0.1:8080` in a browser.
    ///
    /// The page shows the whole cluster: role, log positions, lag and disk of each server; the rate and the latency of
    /// commands in the last hour; elections, changes of the membership and warnings; and the groups. The same port
    /// serves `/metrics` for Prometheus and `/status.json` for scripts. One server with a dashboard is enough. If each
    /// server has one, a dashboard is available as long as any server is running.
    ///
    /// Everyone who can reach the address can read this information, but cannot change anything. There is no password.
    /// So choose a loopback address, and use it with `ssh -L 8080:127.0.0.1:8080 server`. For any other address, the
    /// server logs a warning.
    pub fn dashboard(mut self, address: impl Into<String>) -> Self {
        self.settings.dashboard = Some(address.into());
        self
    }
}

impl Settings {
    /// Opens the port for browsers before anything else, so that `start` fails at once if the port is in use.
    pub(super) fn listen_for_browsers(&self) -> Result<Option<TcpListener>, ServerError> {
        let Some(address) = &self.dashboard else { return Ok(None) };
        let listening = TcpListener::bind(address);
        listening.map(Some).map_err(|source| ServerError::Listen { address: address.clone(), source })
    }
}

impl<R: State> Server<R> {
    /// Returns the address of the [dashboard](ServerBuilder::dashboard).
    #[must_use]
    pub fn dashboard_address(&self) -> Option<SocketAddr> {
        self.running.lock().dashboard.as_ref().map(Dashboard::address)
    }
}

impl Running {
    /// Serves the dashboard on this port, if there is one.
    pub(super) fn serve_dashboard(
        &mut self,
        operator: &Arc<Operator>,
        browsers: Option<TcpListener>,
    ) -> Result<(), ServerError> {
        let Some(listener) = browsers else { return Ok(()) };
        let shown = Shown { operator: Arc::clone(operator), groups: Arc::clone(&self.groups) };
        let logger = self.groups.ground.logger.clone();
        let dashboard = Dashboard::start(listener, Arc::new(shown), logger).map_err(ServerError::Thread)?;
        self.dashboard = Some(dashboard);
        Ok(())
    }
}

/// Gives the dashboard access to the cluster.
struct Shown {
    operator: Arc<Operator>,
    groups: Arc<Groups>,
}

impl Cluster for Shown {
    fn report(&self) -> ServerReport {
        self.operator.report(&self.groups)
    }

    fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.operator.book.addresses()
    }

    fn ask(&self, address: &str, answered: Box<dyn FnOnce(Result<ServerReport, String>) + Send>) {
        let line = self.groups.ground.lines.to(address);
        line.send(&Request::Report).on_done(move |outcome| {
            answered(match outcome {
                Outcome::Applied(Answer::Report(json)) => serde_json::from_slice(&json)
                    .map_err(|error| format!("its report is not understood: {error}")),
                Outcome::Applied(_) => Err("its release does not support reports".to_owned()),
                _ => Err(line.trouble()),
            });
        });
    }

    fn groups(&self) -> Vec<GroupOverview> {
        self.groups.overview(GroupId::MAIN, usize::MAX)
    }

    fn metrics(&self) -> String {
        self.operator.main.metrics().render()
    }
}
