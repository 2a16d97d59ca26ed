//! A replicated queue of jobs with an HTTP interface. Arguments: where HTTP is served, the address of this server, and
//! the addresses of all servers.

use std::{collections::VecDeque, env, error::Error, future::IntoFuture, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::State,
    http::StatusCode,
    response::{IntoResponse, Response},
    routing::{get, post},
};
use quorate::{Replicated, Server, typed::CallError};
use serde::{Deserialize, Serialize};
use tokio::{net::TcpListener, task::spawn_blocking, time::timeout};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queue(VecDeque<String>);

#[derive(Serialize, Deserialize)]
enum Command {
    Add(String),
    Take,
}

impl Replicated for Queue {
    type Command = Command;
    type Reply = Option<String>;

    fn apply(&mut self, command: Command) -> Option<String> {
        match command {
            Command::Add(job) => {
                self.0.push_back(job);
                None
            }
            Command::Take => self.0.pop_front(),
        }
    }
}

type Shared = State<Arc<Server<Queue>>>;

async fn list(State(server): Shared) -> Result<Json<VecDeque<String>>, Unavailable> {
    Ok(Json(in_time(server.read_async(|queue| queue.0.clone())).await?))
}

async fn add(State(server): Shared, Json(job): Json<String>) -> Result<StatusCode, Unavailable> {
    in_time(server.call_async(Command::Add(job))).await?;
    Ok(StatusCode::CREATED)
}

async fn take(State(server): Shared) -> Result<Json<Option<String>>, Unavailable> {
    Ok(Json(in_time(server.call_async(Command::Take)).await?))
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
    let builder = Server::open(format!("data/{address}")).listen(address).cluster(arguments);
    // Waits for the other servers.
    let server = Arc::new(spawn_blocking(|| builder.start(Queue::default())).await??);

    let (watched, stopping) = (Arc::clone(&server), Arc::clone(&server));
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
