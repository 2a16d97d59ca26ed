//! Workloads, one per file. Each defines the client requests, the valid replies and the checker to use.
//!
//! Requests and replies are serde enums that double as the schema: each variant is a message `type`, and a
//! reply with missing or extra fields is rejected. The requests match Maelstrom's (`src/maelstrom/workload`
//! in its repository).

pub(crate) mod adapter;
pub mod broadcast;
pub mod counter;
pub mod echo;
pub mod g_set;
pub mod kafka;
mod keys;
pub mod lin_kv;
pub mod transaction;
pub mod unique_ids;

use rand_pcg::Pcg64Mcg;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation},
    network::wire::Body,
    options::{self, FaultKind, TestOptions},
    workload::adapter::{Typed, WorkloadAdapter},
};
pub(crate) use keys::KeyOptions;

/// Generates requests and checks their results. The client in row `i` sends its requests to node `i mod n`. A
/// replacement client inherits the row.
pub(crate) trait Workload {
    type Request: Serialize;

    type Reply: Serialize + DeserializeOwned;

    /// Whether clients send final requests after the last fault. See [`last`](Self::last).
    const HAS_FINAL_READS: bool = false;

    /// Returns the request sent to each starting node after `init`, if any.
    fn setup_request(&self) -> Option<Body> {
        None
    }

    /// Returns the next request for the client in `row`.
    fn next(&mut self, row: usize) -> Self::Request;

    /// Returns the next final request for a client that has completed `_answers` of them successfully, or
    /// `None` if there are no more.
    fn last(&mut self, _row: usize, _answers: usize) -> Option<Self::Request> {
        None
    }

    /// Checks that a well-formed reply matches its request.
    ///
    /// # Errors
    ///
    /// Returns a description of the mismatch.
    fn fits(&self, _request: &Self::Request, _reply: &Self::Reply) -> Result<(), String> {
        Ok(())
    }

    /// Called when an operation completes.
    fn ended(&mut self, _operation: &Operation<Self::Request, Self::Reply>) {}

    /// Checks the history, which is sorted by invocation time. `names` is used in problem descriptions.
    fn check(&self, history: &[Operation<Self::Request, Self::Reply>], names: &Names) -> Findings;
}

/// Creates the workload selected by `options`.
pub(crate) fn adapter(options: &TestOptions, names: &Names, random: Pcg64Mcg) -> Box<dyn WorkloadAdapter> {
    let clients = options.client_count();
    match options.workload {
        options::Workload::Echo => {
            let are_paused = options.nemesis.contains(&FaultKind::Pause);
            Box::new(Typed::new(echo::Echo::new(are_paused, random), clients))
        }
        options::Workload::UniqueIds => Box::new(Typed::new(unique_ids::UniqueIds, clients)),
        options::Workload::Broadcast => {
            let topology = options.topology.neighbors(names);
            Box::new(Typed::new(broadcast::Broadcast::new(topology, random), clients))
        }
        options::Workload::GSet => Box::new(Typed::new(g_set::GSet::new(random), clients)),
        options::Workload::GCounter => Box::new(Typed::new(counter::Counter::new(0..5, random), clients)),
        options::Workload::PnCounter => Box::new(Typed::new(counter::Counter::new(-5..5, random), clients)),
        options::Workload::LinKv => {
            Box::new(Typed::new(lin_kv::LinKv::new(clients, names.count(), random), clients))
        }
        options::Workload::Kafka => {
            Box::new(Typed::new(kafka::Kafka::new(clients, options.keys(), random), clients))
        }
        options::Workload::TxnListAppend => {
            let workload = transaction::Transactions::<Vec<u32>>::new(options, random);
            Box::new(Typed::new(workload, clients))
        }
        options::Workload::TxnRwRegister => {
            let workload = transaction::Transactions::<u32>::new(options, random);
            Box::new(Typed::new(workload, clients))
        }
    }
}

/// Deserializes a list. Maelstrom's schemas accept `null` as an empty list, which is how Go encodes a `nil`
/// slice.
fn list_or_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::wire::{Answer, parse_answer};

    #[test]
    fn null_is_an_empty_list_but_a_missing_list_is_malformed() {
        let read = parse_answer(r#"{"type":"read_ok","messages":null}"#, "read");
        assert_eq!(read, Ok(Answer::Ok(broadcast::Reply::ReadOk { messages: Vec::new() })));
        let read = parse_answer(r#"{"type":"read_ok","value":null}"#, "read");
        assert_eq!(read, Ok(Answer::Ok(g_set::Reply::ReadOk { value: Vec::new() })));
        let poll = parse_answer(r#"{"type":"poll_ok","msgs":{"7":null}}"#, "poll");
        assert_eq!(
            poll,
            Ok(Answer::Ok(kafka::Reply::PollOk { messages: [("7".to_owned(), Vec::new())].into() }))
        );
        assert!(parse_answer::<broadcast::Reply>(r#"{"type":"read_ok"}"#, "read").is_err());
    }
}
