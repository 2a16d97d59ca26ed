//! The dashboard, a web page that shows the current state of a cluster. Requires the `dashboard` feature.
//!
//! [`ServerBuilder::dashboard`](crate::ServerBuilder::dashboard) describes the page. A separate thread serves
//! it:
//!
//! - [`http_server`] handles connections, and [`http`] parses requests.
//! - [`pages`] routes requests and checks access.
//! - [`view`] builds the page's data from the most recently collected status.
//! - [`history`] computes the plots, and [`events`] collects the events.

mod events;
mod history;
mod http;
mod http_server;
mod pages;
mod view;

use std::{
    io,
    net::{SocketAddr, TcpListener},
    thread,
};

use mio::Waker;
use slog::{Logger, error, warn};

use self::http_server::HttpServer;
pub(crate) use self::pages::Pages;

/// A running dashboard, which stops when dropped.
pub(crate) struct Dashboard {
    address: SocketAddr,
    waker: Waker,
    thread: Option<thread::JoinHandle<()>>,
}

impl Dashboard {
    pub(crate) fn start(listener: TcpListener, pages: Pages, logger: Logger) -> io::Result<Self> {
        let address = listener.local_addr()?;
        if !address.ip().to_canonical().is_loopback() {
            warn!(
                logger,
                "anyone who can reach {address} can read the dashboard, including addresses, log messages \
                 and file names; restrict access to operators, for example by binding `dashboard` to \
                 127.0.0.1:8080"
            );
        }
        let (connections, waker) = HttpServer::new(listener)?;
        let serve = move || {
            if let Err(error) = connections.serve(pages) {
                error!(
                    logger,
                    "the dashboard stopped because polling for connections failed: {error}; restart this \
                     server"
                );
            }
        };
        let thread = Some(thread::Builder::new().name("quorate-dashboard".to_owned()).spawn(serve)?);
        Ok(Self { address, waker, thread })
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        // Join the thread only if waking it succeeded. Otherwise it would never exit.
        if self.waker.wake().is_ok()
            && let Some(thread) = self.thread.take()
        {
            let _ended = thread.join();
        }
    }
}
