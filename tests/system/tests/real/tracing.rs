//! Tests that, with the `tracing` feature, the default logger writes to `tracing` and from there to `log`.

use std::sync::Mutex;

use quorate::{Server, logging};

use crate::support::Words;

/// Keeps the records that the crate `log` gets.
struct Records;

static RECORDS: Mutex<Vec<String>> = Mutex::new(Vec::new());

impl log::Log for Records {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        let line = format!("{} {}: {}", record.level(), record.target(), record.args());
        RECORDS.lock().unwrap().push(line);
    }

    fn flush(&self) {}
}

#[test]
fn default_logger_writes_to_tracing() {
    log::set_logger(&Records).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    let data = tempfile::tempdir().unwrap();
    let _server = Server::builder(data.path()).start(Words::default()).unwrap();
    let expected =
        format!("INFO quorate: starting a new server with data directory {}", data.path().display());
    logging::flush();
    let records = RECORDS.lock().unwrap();
    assert!(records.iter().any(|record| record.starts_with(&expected)), "{records:#?}");
}
