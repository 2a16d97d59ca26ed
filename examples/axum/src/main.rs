//! A replicated queue of jobs with an HTTP interface. Arguments: where HTTP is served, the address of this
//! server, and the addresses of all servers.

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    error::Error,
    future::IntoFuture,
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
use tokio::{net::TcpListener, task::spawn_blocking, time::timeout};

/// How long the key of a request is remembered. A request that is repeated later counts as a new one.
const KEY_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// The header `Idempotency-Key` of a request. An HTTP client chooses a new one for each request, and sends
/// the same one when it repeats the request.
type Key = Vec<u8>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue {
    jobs: VecDeque<String>,
    now: Duration,
    /// The first reply for each key.
    replies: BTreeMap<Key, Option<String>>,
    /// When each key is forgotten, the earliest first.
    expiries: VecDeque<(Duration, Key)>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add(String),
    Take,
}

impl Replicated for Queue {
    type Command = (Option<Key>, Command);
    type Reply = Option<String>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, (key, command): Self::Command) -> Option<String> {
        if let Some(first) = key.as_ref().and_then(|key| self.replies.get(key)) {
            return first.clone();
        }
        let reply = match command {
            Command::Add(job) => {
                self.jobs.push_back(job);
                None
            }
            Command::Take => self.jobs.pop_front(),
        };
        if let Some(key) = key {
            self.replies.insert(key.clone(), reply.clone());
            self.expiries.push_back((self.now + KEY_LIFETIME, key));
        }
        reply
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

async fn list(State(server): Shared) -> Result<Json<VecDeque<String>>, Unavailable> {
    Ok(Json(in_time(server.read_async(|queue| queue.jobs.clone())).await?))
}

async fn add(
    State(server): Shared,
    headers: HeaderMap,
    Json(job): Json<String>,
) -> Result<StatusCode, Unavailable> {
    in_time(server.call_async((key(&headers), Command::Add(job)))).await?;
    Ok(StatusCode::CREATED)
}

async fn take(State(server): Shared, headers: HeaderMap) -> Result<Json<Option<String>>, Unavailable> {
    Ok(Json(in_time(server.call_async((key(&headers), Command::Take))).await?))
}

fn key(headers: &HeaderMap) -> Option<Key> {
    headers.get("idempotency-key").map(|key| key.as_bytes().to_vec())
}

/// Waits for an answer of the cluster, for up to ten seconds.
async fn in_time<T>(answer: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    timeout(Duration::from_secs(10), answer).await.unwrap_or(Err(CallError::TimedOut))
}

/// The HTTP response when the cluster does not answer.
struct Unavailable(CallError);

impl From<CallError> for Unavailable {
    fn from(error: CallError) -> Self {
        Self(error)
    }
}

impl IntoResponse for Unavailable {
    fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, self.0.to_string()).into_response()
    }
}

fn routes(server: Arc<Server<Queue>>) -> Router {
    Router::new().route("/jobs", get(list).post(add)).route("/jobs/take", post(take)).with_state(server)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = env::args().skip(1);
    let http = arguments.next().ok_or("say where HTTP is served")?;
    let address = arguments.next().ok_or("say at which address this server listens")?;
    let builder =
        Server::builder(format!("data/{}", address.replace(':', "-"))).listen(address).cluster(arguments);
    // Waits for the other servers.
    let server = Arc::new(spawn_blocking(|| builder.start(Queue::default())).await??);

    let watched = Arc::clone(&server);
    let stopping = Arc::clone(&server);
    let listener = TcpListener::bind(http).await?;
    tokio::select! {
        served = axum::serve(listener, routes(server)).into_future() => served?,
        reason = spawn_blocking(move || watched.wait()) => return Err(reason?.into()),
        _ = tokio::signal::ctrl_c() => {}
    }
    spawn_blocking(move || stopping.stop()).await??;
    Ok(())
}

#[cfg(test)]
mod tests;
