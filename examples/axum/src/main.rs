//! A replicated job queue with an HTTP API.
//!
//! Arguments: the HTTP listen address, this server's address, and the addresses of all servers.

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    error::Error,
    io,
    sync::Arc,
    time::Duration,
};

use axum::{
    Json, Router,
    extract::State,
    http::{HeaderMap, StatusCode},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use quorate::{Replicated, Server, client::CallError};
use serde::{Deserialize, Serialize};
use tokio::{
    net::TcpListener,
    sync::Notify,
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// How long a request waits for the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a shutdown waits for HTTP clients. Exceeds [`REQUEST_TIMEOUT`], so that a request that is waiting
/// for the cluster still gets its response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

/// How long an idempotency key is retained. A retry that arrives later is treated as a new request.
const KEY_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// The value of the `Idempotency-Key` header. An HTTP client generates a new key for each request and reuses
/// it for retries.
type Key = Vec<u8>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue {
    jobs: VecDeque<String>,
    now: Duration,
    /// The original command and reply for each idempotency key. A retry gets the same reply.
    replies: BTreeMap<Key, (Command, Option<String>)>,
    /// The expiration time of each key, earliest first.
    expiries: VecDeque<(Duration, Key)>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Command {
    Add(String),
    Take,
}

/// The idempotency key belongs to a different command, so this command was not applied.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct KeyReused;

impl Replicated for Queue {
    type Command = (Option<Key>, Command);
    type Reply = Result<Option<String>, KeyReused>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (key, command): Self::Command) -> Self::Reply {
        if let Some((first, reply)) = key.as_ref().and_then(|key| self.replies.get(key)) {
            return if *first == command { Ok(reply.clone()) } else { Err(KeyReused) };
        }
        let reply = match &command {
            Command::Add(job) => {
                self.jobs.push_back(job.clone());
                None
            }
            Command::Take => self.jobs.pop_front(),
        };
        if let Some(key) = key {
            self.replies.insert(key.clone(), (command, reply.clone()));
            self.expiries.push_back((self.now + KEY_LIFETIME, key));
        }
        Ok(reply)
    }

    fn advance_time(&mut self, passed: Duration) {
        self.now += passed;
        while let Some((expiry, key)) = self.expiries.front()
            && *expiry < self.now
        {
            self.replies.remove(key);
            self.expiries.pop_front();
        }
    }

    fn query(&self, (): ()) {}
}

type Shared = State<Arc<Server<Queue>>>;

async fn list(State(server): Shared) -> Result<Json<VecDeque<String>>, Failure> {
    Ok(Json(with_timeout(server.read_async(|queue| queue.jobs.clone())).await?))
}

async fn add(
    State(server): Shared,
    headers: HeaderMap,
    Json(job): Json<String>,
) -> Result<StatusCode, Failure> {
    with_timeout(server.call_async((key(&headers), Command::Add(job)))).await??;
    Ok(StatusCode::CREATED)
}

async fn take(State(server): Shared, headers: HeaderMap) -> Result<Json<Option<String>>, Failure> {
    Ok(Json(with_timeout(server.call_async((key(&headers), Command::Take))).await??))
}

fn key(headers: &HeaderMap) -> Option<Key> {
    headers.get("idempotency-key").map(|key| key.as_bytes().to_vec())
}

/// Waits up to [`REQUEST_TIMEOUT`] for the cluster to respond.
async fn with_timeout<T>(response: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    timeout(REQUEST_TIMEOUT, response).await.unwrap_or(Err(CallError::TimedOut))
}

/// The response to a failed request.
struct Failure {
    status: StatusCode,
    message: String,
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self { status: StatusCode::SERVICE_UNAVAILABLE, message: error.to_string() }
    }
}

impl From<KeyReused> for Failure {
    fn from(_: KeyReused) -> Self {
        let message = "the idempotency key belongs to another request; use a new key".to_owned();
        Self { status: StatusCode::UNPROCESSABLE_ENTITY, message }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, self.message).into_response()
    }
}

fn routes(server: Arc<Server<Queue>>) -> Router {
    Router::new().route("/jobs", get(list).post(add)).route("/jobs/take", post(take)).with_state(server)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let http = arguments.next().ok_or("missing argument: HTTP listen address")?;
    let address = arguments.next().ok_or("missing argument: server listen address")?;
    let builder =
        Server::builder(format!("data/{}", address.replace(':', "-"))).listen(address).cluster(arguments);
    // `start` blocks while it waits for the other servers.
    let server = Arc::new(spawn_blocking(|| builder.start(Queue::default())).await??);
    let starting = Arc::clone(&server);
    spawn_blocking(move || starting.wait_ready(Duration::MAX)).await??;

    let signal = shutdown_signal()?;
    let listener = TcpListener::bind(http).await?;
    let watched = Arc::clone(&server);
    tokio::select! {
        served = serve(listener, routes(Arc::clone(&server)), signal) => served?,
        reason = spawn_blocking(move || watched.wait()) => return Err(reason?.into()),
    }
    // Stop the server only after the drain, because the requests in progress need it.
    spawn_blocking(move || server.stop()).await??;
    Ok(())
}

/// Serves HTTP until `signal`, and then waits up to [`DRAIN_TIMEOUT`] for the requests in progress.
async fn serve(listener: TcpListener, routes: Router, signal: impl Future<Output = ()>) -> io::Result<()> {
    let drain = Arc::new(Notify::new());
    let graceful = axum::serve(listener, routes).with_graceful_shutdown(Arc::clone(&drain).notified_owned());
    let deadline = async {
        signal.await;
        drain.notify_one();
        sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        served = graceful => served,
        // axum would wait forever for a stalled client. Its connection closes when the process exits.
        () = deadline => Ok(()),
    }
}

/// Returns a future that completes on SIGTERM or SIGINT.
#[cfg(unix)]
fn shutdown_signal() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Returns a future that completes on Ctrl-C.
#[cfg(windows)]
fn shutdown_signal() -> io::Result<impl Future<Output = ()>> {
    let mut ctrl_c = tokio::signal::windows::ctrl_c()?;
    Ok(async move {
        ctrl_c.recv().await;
    })
}

#[cfg(test)]
mod tests;
