//! The thread that reloads the secret or the certificates, and warns of their expiry.

use std::{io, sync::Arc, time::Duration};

use slog::info;

use crate::{health::Kind, state::Shared};

/// The interval at which the files are read. Unlike notifications, this works on all file systems, and for
/// the symbolic links with which Kubernetes replaces files.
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

/// Raises and clears the conditions of the credentials. A server's watchdog calls this too, because the
/// thread that reads the files cannot while it hangs.
pub(crate) fn check(shared: &Shared) {
    let Some(status) = shared.options.credential_status() else { return };
    // A certificate and its key are not replaced at the same moment, so this kind has a delay.
    let unusable =
        |error| format!("cannot reload the credentials, and keeps using the earlier ones: {error}");
    shared.conditions.set(Kind::CredentialsUnusable, status.error.map(unusable));
    let expiring = |expiry| {
        format!("the certificate of this server {expiry}: replace its files, which needs no restart")
    };
    shared.conditions.set(Kind::CertificateExpiring, status.expiry.filter(|it| it.is_near()).map(expiring));
}
