//! Tests the chain of causes in a server's errors.

use std::{error::Error, io, iter};

use quorate::{consensus::StorageError, log::OpenError, server::ServerError, tcp::TcpError};

#[test]
fn error_chain_includes_cause_once() {
    let cause = || io::Error::other("THE CAUSE");
    let of_log = || OpenError::Io { action: "read", path: "log".into(), cause: cause() };
    let errors: [Box<dyn Error>; 5] = [
        ServerError::Directory { path: "data".into(), cause: cause() }.into(),
        ServerError::Thread(cause()).into(),
        ServerError::from(of_log()).into(),
        ServerError::from(TcpError::Listen(cause())).into(),
        StorageError::from(of_log()).into(),
    ];
    for error in errors {
        let chain = iter::successors(Some(&*error), |&error| error.source());
        let report: String = chain.map(ToString::to_string).collect();
        assert_eq!(report.matches("THE CAUSE").count(), 1, "{report}");
    }
}
