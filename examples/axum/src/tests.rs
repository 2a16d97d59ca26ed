//! Tests the routes by sending HTTP requests to the router.

use axum::{
    body::{Body, to_bytes},
    http::{Method, Request, request::Builder},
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
