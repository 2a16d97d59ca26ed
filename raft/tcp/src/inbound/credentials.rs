//! The thread that reloads credentials and warns about certificate expiry.

use std::{io, sync::Arc, time::Duration};

use slog::info;

use crate::{health::Kind, state::Shared};

/// The polling interval for credential files. Unlike change notifications, polling works on all file systems
/// and with the symlink swaps that Kubernetes uses to update files.
const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the thread, if there are files to read or a certificate that can expire.
pub(crate) fn watch(shared: &Arc<Shared>) -> io::Result<()> {
    if !shared.options.credential_status().is_some_and(|status| status.has_files || status.expiry.is_some()) {
        return Ok(());
    }
    let own = Arc::clone(shared);
    shared.threads.supervise(shared.thread_name("reload"), shared.backoff(0), move || run(&own))
}

fn run(shared: &Shared) {
    let mut reloads = 0;
    while !shared.threads.are_stopping() {
        shared.options.reload_credentials();
        let Some(status) = shared.options.credential_status() else { return };
        if std::mem::replace(&mut reloads, status.reloads) != status.reloads {
            info!(shared.logger, "reloaded the credentials: {}", status.summary);
        }
        check(shared);
        shared.threads.sleep(INTERVAL);
    }
}

/// Raises or clears the credential conditions. A server's watchdog also calls this, in case the reload thread
/// hangs on a read.
pub(crate) fn check(shared: &Shared) {
    let Some(status) = shared.options.credential_status() else { return };
    // A certificate and its key are not replaced atomically, so a reload may fail briefly.
    // `CredentialsUnusable` is therefore reported only after a delay.
    let unusable = |error| format!("cannot reload the credentials (still using the previous ones): {error}");
    shared.conditions.set(Kind::CredentialsUnusable, status.error.map(unusable));
    let expiring = |expiry| {
        format!("this server's certificate {expiry}; replace the certificate files (no restart needed)")
    };
    shared.conditions.set(Kind::CertificateExpiring, status.expiry.filter(|it| it.is_near()).map(expiring));
}
