//! Tests races between a watch's timeout and its answer.

use std::time::Duration;

use quorate::CallError;

use crate::support::*;

#[test]
fn watch_whose_timeout_coincides_with_the_change_does_not_blame_the_servers() {
    let data = tempfile::tempdir().unwrap();
    let server = start_one(lone_server_in(data.path())).with_timeout(REAL_TIMEOUT);
    for seen in 0..200 {
        let mut watch = server.watch_async(count("a"), &seen);
        while watch.wait(MILLISECOND) != Err(CallError::WaitTimedOut) {}
        let _call = server.call_async(add("a"));
        let mut results = std::iter::repeat_with(|| watch.wait(Duration::ZERO));
        assert_eq!(results.find(|result| *result != Err(CallError::WaitTimedOut)), Some(Ok(seen + 1)));
    }
}
