//! Tests the routes by sending HTTP requests to the router, and the shutdown over TCP.

use std::net::SocketAddr;

use axum::{
    body::{Body, to_bytes},
    http::{Method, Request, request::Builder},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::oneshot,
    task::JoinHandle,
};
use tower::ServiceExt as _;

use super::*;

async fn ask(routes: &Router, method: Method, path: &str, body: &'static str) -> (StatusCode, String) {
    send(routes, Request::builder().method(method).uri(path), body).await
}

async fn post_with_key(routes: &Router, key: &str, path: &str, body: &'static str) -> (StatusCode, String) {
    send(routes, Request::post(path).header("Idempotency-Key", key), body).await
}

async fn send(routes: &Router, request: Builder, body: &'static str) -> (StatusCode, String) {
    let request = request.header("content-type", "application/json");
    let response = routes.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap();
    let status = response.status();
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn jobs_are_added_listed_and_taken_over_http() {
    let data = tempfile::tempdir().unwrap();
    let server = Arc::new(Server::builder(data.path()).start(Queue::default()).unwrap());
    let routes = routes(Arc::clone(&server));
    assert_eq!(ask(&routes, Method::POST, "/jobs", "\"paint the fence\"").await.0, StatusCode::CREATED);
    assert_eq!(
        ask(&routes, Method::GET, "/jobs", "").await,
        (StatusCode::OK, "[\"paint the fence\"]".to_owned())
    );
    assert_eq!(ask(&routes, Method::POST, "/jobs/take", "").await.1, "\"paint the fence\"");
    assert_eq!(ask(&routes, Method::POST, "/jobs/take", "").await.1, "null");

    server.stop().unwrap();
    assert_eq!(ask(&routes, Method::GET, "/jobs", "").await.0, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn retries_are_deduplicated_across_restart() {
    let data = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let server = Arc::new(Server::builder(data.path()).start(Queue::default()).unwrap());
        let routes = routes(Arc::clone(&server));
        for (key, job) in [("1", "\"paint\""), ("1", "\"paint\""), ("2", "\"mow\"")] {
            assert_eq!(post_with_key(&routes, key, "/jobs", job).await.0, StatusCode::CREATED);
        }
        for _ in 0..2 {
            assert_eq!(post_with_key(&routes, "3", "/jobs/take", "").await.1, "\"paint\"");
        }
        assert_eq!(ask(&routes, Method::GET, "/jobs", "").await.1, "[\"mow\"]");
        server.stop().unwrap();
    }
}

#[test]
fn idempotency_key_expires() {
    let mut queue = Queue::default();
    let add = || (Some(b"1".to_vec()), Command::Add("paint".to_owned()));
    queue.apply(add()).unwrap();
    queue.advance_time(KEY_LIFETIME);
    queue.apply(add()).unwrap();
    assert_eq!(queue.jobs.len(), 1);
    queue.advance_time(Duration::from_millis(1));
    assert!(queue.replies.is_empty() && queue.expiries.is_empty());
}

#[tokio::test]
async fn key_of_another_request_is_rejected() {
    let data = tempfile::tempdir().unwrap();
    let server = Arc::new(Server::builder(data.path()).start(Queue::default()).unwrap());
    let routes = routes(Arc::clone(&server));
    assert_eq!(post_with_key(&routes, "1", "/jobs", "\"paint\"").await.0, StatusCode::CREATED);
    for (path, body) in [("/jobs", "\"mow\""), ("/jobs/take", "")] {
        assert_eq!(post_with_key(&routes, "1", path, body).await.0, StatusCode::UNPROCESSABLE_ENTITY);
    }
    assert_eq!(ask(&routes, Method::GET, "/jobs", "").await.1, "[\"paint\"]");
    server.stop().unwrap();
}

/// The server answers this head with `CONTINUE` once its handler waits for the body.
const POST_HEAD: &str = "POST /echo HTTP/1.1\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n";
const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";
const POST_EMPTY: &str = "POST /echo HTTP/1.1\r\n\r\n";

struct HttpServer {
    address: SocketAddr,
    signal: oneshot::Sender<()>,
    task: JoinHandle<io::Result<()>>,
}

impl HttpServer {
    async fn start() -> Self {
        let routes = Router::new()
            .route("/echo", post(async |body: String| body))
            // This response is larger than the socket buffers.
            .route("/large", get(async || vec![0_u8; 64 << 20]));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (signal, signaled) = oneshot::channel();
        let task = tokio::spawn(serve(listener, routes, async { signaled.await.unwrap() }));
        Self { address, signal, task }
    }

    /// Sends `request` on a new connection, and reads only the `expected` start of the response.
    async fn send(&self, request: &str, expected: &str) -> TcpStream {
        let mut socket = TcpStream::connect(self.address).await.unwrap();
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = vec![0; expected.len()];
        socket.read_exact(&mut response).await.unwrap();
        assert_eq!(response, expected.as_bytes());
        socket
    }

    /// Sends the signal, and waits for the shutdown in virtual time.
    async fn shut_down(self) {
        tokio::time::pause();
        self.signal.send(()).unwrap();
        timeout(Duration::from_secs(3_600), self.task).await.expect("shutdown hangs").unwrap().unwrap();
    }
}

#[tokio::test]
async fn shutdown_completes_when_client_stalls_in_head() {
    let http = HttpServer::start().await;
    let _stalled = http.send("POST /echo HT", "").await;
    // Once a later connection has its response, the server has read the partial head.
    http.send(POST_EMPTY, "HTTP/1.1 200").await;
    http.shut_down().await;
}

#[tokio::test]
async fn shutdown_completes_when_client_stalls_in_body() {
    let http = HttpServer::start().await;
    let _stalled = http.send(POST_HEAD, CONTINUE).await;
    http.shut_down().await;
}

#[tokio::test]
async fn shutdown_completes_when_client_does_not_read() {
    let http = HttpServer::start().await;
    let _stalled = http.send("GET /large HTTP/1.1\r\n\r\n", "HTTP/1.1 200").await;
    http.shut_down().await;
}

#[tokio::test]
async fn shutdown_drains_request_in_progress() {
    let http = HttpServer::start().await;
    let mut socket = http.send(POST_HEAD, CONTINUE).await;
    let mut idle = http.send(POST_EMPTY, "HTTP/1.1 200").await;
    http.signal.send(()).unwrap();
    // The drain starts by closing idle connections.
    idle.read_to_end(&mut Vec::new()).await.unwrap();
    assert!(!http.task.is_finished());

    socket.write_all(b"paint").await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200") && response.ends_with("paint"), "{response}");
    http.task.await.unwrap().unwrap();
}
