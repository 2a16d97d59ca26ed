//! Tests servers in a process that runs out of file descriptors.

use std::{
    fs::{self, File},
    iter,
    sync::atomic::{AtomicBool, Ordering},
};

use quorate::{Server, client::CallError, node::RejectionReason, server::ServerError};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::guest::{in_own_process, large};
use crate::support::*;

/// Sets the soft limit on open files, like `ulimit -Sn`.
pub(super) fn limit_descriptors(limit: u64) {
    setrlimit(Resource::Nofile, Rlimit { current: Some(limit), ..getrlimit(Resource::Nofile) }).unwrap();
}

#[test]
fn low_descriptor_limit_is_neither_logged_nor_raised() {
    in_own_process(|| {
        let data = tempfile::tempdir().unwrap();
        let [address] = real_addresses();
        let log = Log::default();
        limit_descriptors(256);
        let _server = start_one(server_in(data.path(), &address).logger(log.logger()));
        client::<Words>(&[address]).call(add("word")).unwrap();
        assert_eq!(log.count("ulimit"), 0, "{:?}", log.lines());
        assert_eq!(getrlimit(Resource::Nofile).current, Some(256));
    });
}

#[test]
fn startup_errors_name_the_descriptor_limit() {
    in_own_process(|| {
        let data = tempfile::tempdir().unwrap();
        let secret_file = data.path().join("secret");
        fs::write(&secret_file, "0123456789abcdef").unwrap();
        let [address, dashboard] = real_addresses();
        let start = || -> Result<Server<Words>, ServerError> {
            let builder = server_in(&data.path().join("data"), &address).dashboard(&dashboard);
            builder.secret_file(&secret_file)?.start(Words::default())
        };
        let mut errors = Vec::new();
        // The first pass creates the server, and the second one restarts it.
        for starts in 1..=2 {
            for limit in 3.. {
                assert!(limit < 256, "the server never starts: {errors:#?}");
                limit_descriptors(limit);
                match start() {
                    Ok(server) => {
                        limit_descriptors(256);
                        assert_eq!(server.with_timeout(REAL_TIMEOUT).call(add("start")), Ok(starts));
                        break;
                    }
                    Err(error) => errors.push(error.to_string()),
                }
            }
        }
        assert!(!errors.is_empty());
        errors.retain(|error| !error.ends_with("; raise the limit on open files (`ulimit -n`)"));
        assert!(errors.is_empty(), "{errors:#?}");
    });
}

#[test]
fn server_recovers_from_file_descriptor_exhaustion() {
    in_own_process(|| {
        let (data, [address]) = (tempfile::tempdir().unwrap(), real_addresses());
        let server = server_in(data.path(), &address).start(Words::default()).unwrap();
        limit_descriptors(256);
        static IS_STEALING: AtomicBool = AtomicBool::new(true);
        let thief = spawn(|| {
            let mut taken = Vec::new();
            while IS_STEALING.load(Ordering::Relaxed) {
                taken.extend(iter::from_fn(|| File::open("/dev/null").ok()));
                sleep(5 * MILLISECOND);
            }
        });

        // The log uses up its reserve, and then refuses commands.
        let (impatient, mut count) = (server.with_timeout(2 * SECOND), 0);
        wait_until("the server refuses a command", || match impatient.call(large()) {
            Ok(applied) => {
                count = applied;
                false
            }
            Err(CallError::Rejected(rejection)) => rejection.reason == RejectionReason::StorageFull,
            Err(_) => false,
        });
        let conditions = format!("{:?}", server.server_status().conditions);
        assert_contains(&conditions, "out of file descriptors");
        assert!(!conditions.contains("disk is") && !conditions.contains("almost full"), "{conditions}");

        IS_STEALING.store(false, Ordering::Relaxed);
        thief();
        wait_until("it accepts commands again", || impatient.call(large()).is_ok_and(|now| now > count));
    });
}
