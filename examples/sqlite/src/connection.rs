//! Settings shared by all database connections.

use std::{path::Path, thread, time::Duration};

use rusqlite::{Connection, OpenFlags, Result, config::DbConfig};

/// Delay between attempts to take a lock that another connection holds.
pub(crate) const BUSY_BACKOFF: Duration = Duration::from_millis(1);

/// Opens a connection that waits for locks instead of failing with `SQLITE_BUSY`.
pub(crate) fn connect(path: &Path, flags: OpenFlags) -> Result<Connection> {
    let mut connection = Connection::open_with_flags(path, flags)?;
    // Do not checkpoint on close: a snapshot may still be reading the files.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    // Even a reader takes the write lock at times, and an overloaded host can preempt it for any length of
    // time. A timeout would stop a healthy server.
    connection.busy_handler(Some(|_attempts| {
        thread::sleep(BUSY_BACKOFF);
        true
    }))?;
    Ok(connection)
}
