//! The dashboard, a web page that shows the current state of a cluster. It requires the feature `dashboard`.
//!
//! [`ServerBuilder::dashboard`](crate::ServerBuilder::dashboard) describes the page. A separate thread serves
//! it:
//!
//! - [`http_server`] handles the connections of the browsers, and [`http`] parses their requests.
//! - [`pages`] selects the page for a request, and checks who may read it.
//! - [`view`] has the data of the page, from the status that the server has last collected. [`history`]
//!   computes the plots.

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

/// A running dashboard. Dropping it stops it.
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
                "everybody who can reach {address} can read the dashboard, with its addresses, log messages and file names: let only \
                 operators reach it, or give `dashboard` an address such as 127.0.0.1:8080"
            );
        }
        let (connections, waker) = HttpServer::new(listener)?;
        let serve = move || {
            if let Err(error) = connections.serve(pages) {
                error!(
                    logger,
                    "the dashboard has stopped, because waiting for connections has failed: {error}; restart this \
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
        // Wait for the thread only if it could be woken. Otherwise it would never end.
        if self.waker.wake().is_ok()
            && let Some(thread) = self.thread.take()
        {
            let _ended = thread.join();
        }
    }
}
