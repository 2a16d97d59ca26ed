//! A replicated ledger whose events reach a read model in another process, and a webhook. The example starts three
//! servers and a consumer as processes, kills each of them, and checks that no event is lost.
//!
//! Run it with `cargo run --example watch`.
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

mod demo;
mod ledger;
mod read_model;
#[cfg(test)]
#[cfg(feature = "simulation")]
mod simulation;

use std::{error::Error, path::Path, thread, time::Duration};

use quorate::{Client, Server};
use quorate_events::{Delivery, EventError};
use redb::Database;

use ledger::{EVENTS, Event, Ledger, WEBHOOK};
use read_model::ReadModel;

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result {
    demo::run()
}

/// The program of each server. The leader sends every event to `url`.
fn run_server(directory: &Path, address: &str, cluster: &[String], url: &str) -> Result {
    let server = Server::builder(directory).listen(address).cluster(cluster).start(Ledger::new(1_000_000))?;
    let send = |delivery: Delivery<'_, Event>| {
        post(url, &delivery).inspect_err(|error| eprintln!("cannot deliver {}: {error}", delivery.key))
    };
    while let Err(error) = EVENTS.run_outbox(&server, WEBHOOK, send) {
        eprintln!("the outbox is waiting: {error}");
        thread::sleep(Duration::from_secs(1));
    }
    Err(server.wait().into())
}

fn post(url: &str, delivery: &Delivery<'_, Event>) -> Result {
    let response = minreq::post(url)
        .with_header("Idempotency-Key", delivery.key)
        .with_header("Fencing-Token", delivery.token.to_string())
        .with_body(serde_json::to_vec(delivery.event)?)
        .with_timeout(5)
        .send()?;
    match response.status_code {
        200..300 => Ok(()),
        status => Err(format!("the receiver responded with status {status}").into()),
    }
}

/// The program of the consumer, which is not a member of the cluster.
fn run_consumer(file: &Path, cluster: &[String]) -> Result {
    let client = Client::<Ledger>::builder(cluster).build();
    let model = ReadModel::new(Database::create(file)?, 10_000)?;
    while let Err(error) = model.follow(&client, || true) {
        if !error
            .downcast_ref()
            .is_some_and(|error: &EventError| error.is_retryable() || error.is_position_lost())
        {
            return Err(error);
        }
        eprintln!("the read model is not being updated: {error}");
        thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}
