//! What a server must agree on with the others before it runs. The thread that starts the server blocks meanwhile.

mod bootstrap;
mod join;

use std::{sync::Arc, time::Duration};

use slog::Logger;

pub(crate) use self::join::{Join, JoinService, check_clocks};
use crate::{
    client::{ClusterPin, ConnectionPool, RpcError},
    env::{self, Instant, thread},
    error::ServerError,
    health::{Conditions, Kind, raise},
    protocol::{Request, Response},
    task::block_on,
    transport::TcpOptions,
    util::backoff::Backoff,
};

/// The timeout for the response of another server. It is longer than an election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The shortest and the longest pause before the other servers are asked again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// How a server that is starting talks to the others.
pub(crate) struct Startup {
    pool: Arc<ConnectionPool>,
    /// How long the server waits for the others. `None` means that there is no limit.
    timeout: Option<Duration>,
    logger: Logger,
}

/// One wait for the other servers, in which they are asked again and again.
struct Wait<'a> {
    startup: &'a Startup,
    since: Instant,
    pauses: Backoff,
    /// The server has no registry yet.
    conditions: Conditions,
}

impl Startup {
    pub(crate) fn new(tcp: &TcpOptions, timeout: Option<Duration>, logger: &Logger) -> Self {
        let pool = ConnectionPool::new(tcp.clone(), ClusterPin::of_server(None), Vec::new);
        Self { pool, timeout, logger: logger.clone() }
    }

    fn call(&self, address: &str, request: &Request) -> Result<Response, RpcError> {
        block_on(self.pool.to(address).call(request, RESPONSE_TIMEOUT))
    }

    fn begin_wait(&self) -> Wait<'_> {
        let pauses = Backoff::new(PAUSE.0, PAUSE.1, env::random_u64());
        Wait {
            startup: self,
            since: Instant::now(),
            pauses,
            conditions: Conditions::new(self.logger.clone()),
        }
    }
}

impl Drop for Startup {
    fn drop(&mut self) {
        self.pool.close();
    }
}

impl Wait<'_> {
    /// Pauses before the next attempt. `what` tells an operator what this server is waiting for.
    fn pause(&mut self, what: &str) -> Result<(), ServerError> {
        let waited = self.since.elapsed();
        if self.startup.timeout.is_some_and(|timeout| waited >= timeout) {
            return Err(ServerError::TimedOut(format!(
                "the server did not start in time: it has waited for {what}"
            )));
        }
        raise!(self.conditions, Kind::WaitingForServers, "still waiting for {what}");
        thread::sleep(self.pauses.next());
        Ok(())
    }
}
