//! Tests how library errors are printed when returned from `main`.

use std::error::Error;

use quorate_log::OpenError;
use quorate_tcp::TcpOptions;

use super::*;

/// Returns what a program prints if its `main` returns `error`, without the "Error: " at the beginning.
fn printed(error: impl Error + 'static) -> String {
    let error: Box<dyn Error> = error.into();
    format!("{error:?}")
}

/// Returns what a program prints if a node cannot start with this id and these options.
fn of_start(id: NodeId, options: Options) -> String {
    let (disk, transport) = (Nodes::new(1).disk(N1), MemNetwork::new().transport(N1));
    let builder = Node::builder(id).logger(log::to_trace()).configure(|config| config.node = options);
    printed(builder.start(Journal::default(), disk, transport).unwrap_err())
}

#[test]
fn main_prints_the_variant_and_the_message_of_an_error() {
    simulate(|| {
        let options = Options { max_pending_requests: 0, ..Options::default() };
        assert_eq!(of_start(N1, options), "Options: max_pending_requests must be greater than 0");
        let options = Options { request_timeout: Some(999 * MILLISECOND), ..Options::default() };
        let advice = "RequestTimeoutTooShort: request_timeout is 999ms, so requests would fail at every election; raise it to at least 1s";
        assert_eq!(of_start(N1, options), advice);
        assert_eq!(of_start(NodeId(0), Options::default()), "Core: node ID must be greater than 0");
        let error = OpenError::SegmentSize(1);
        assert_eq!(printed(error), "SegmentSize: segment_bytes must be between 16 KiB and 32 GiB, but is 1");
        let options = TcpOptions { max_connections: 0, ..TcpOptions::default() };
        assert_eq!(
            printed(options.validate().unwrap_err()),
            "TcpOptionsError: max_connections must be greater than 0"
        );
    });
}
