//! The Maelstrom services available to nodes (doc/services.md): three key-value stores and a timestamp
//! oracle.
//!
//! Each store randomly exhibits the anomalies that its consistency model allows, so the test fails if a node
//! relies on stronger guarantees.

mod requests;
mod stores;

use rand_pcg::Pcg64Mcg;
use serde_json::Value;

use crate::network::wire::{Body, excerpt};
use requests::{Request, body, error};
use stores::{LastWriteWins, Linearizable, Sequential};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    /// A linearizable store.
    LinKv,
    /// A sequentially consistent store: reads may be stale, but are monotonic for each node.
    SeqKv,
    /// An eventually consistent store in which the write with the highest timestamp wins.
    LwwKv,
    /// A source of strictly increasing timestamps.
    LinTso,
}

impl Service {
    pub(crate) const ALL: [Self; 4] = [Self::LinKv, Self::SeqKv, Self::LwwKv, Self::LinTso];

    /// Returns the name that nodes use in messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::LinKv => "lin-kv",
            Self::SeqKv => "seq-kv",
            Self::LwwKv => "lww-kv",
            Self::LinTso => "lin-tso",
        }
    }

    /// Returns the service with this name.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|service| service.name() == name)
    }
}

/// The state of all services in a run.
pub(crate) struct Services {
    random: Pcg64Mcg,
    linearizable: Linearizable,
    sequential: Sequential,
    last_write_wins: LastWriteWins,
    next_timestamp: u64,
}

impl Services {
    pub(crate) fn new(random: Pcg64Mcg) -> Self {
        Self {
            random,
            linearizable: Linearizable::default(),
            sequential: Sequential::default(),
            last_write_wins: LastWriteWins::default(),
            next_timestamp: 0,
        }
    }

    /// Handles a request from `node` to `service` and returns the response body.
    pub(crate) fn answer(&mut self, service: Service, node: usize, request: &str) -> Body {
        let Ok(request) = serde_json::from_str::<Body>(request) else {
            return error(12, &format!("request body must be an object, got {}", excerpt(request)));
        };
        let mut answer = self.answer_to(service, node, &request);
        answer.insert("in_reply_to".to_owned(), request.get("msg_id").cloned().unwrap_or_default());
        answer
    }

    fn answer_to(&mut self, service: Service, node: usize, request: &Body) -> Body {
        if service == Service::LinTso {
            return self.timestamp(request);
        }
        let (key, request) = match Request::parse(request, service) {
            Ok(request) => request,
            Err(rejection) => return rejection,
        };
        match service {
            Service::LinKv => self.linearizable.answer(key, &request),
            Service::SeqKv => self.sequential.answer(node, key, &request, &mut self.random),
            Service::LwwKv | Service::LinTso => self.last_write_wins.answer(key, &request, &mut self.random),
        }
    }

    fn timestamp(&mut self, request: &Body) -> Body {
        if request.get("type").and_then(Value::as_str) != Some("ts") {
            return error(10, "lin-tso supports only ts requests");
        }
        let timestamp = self.next_timestamp;
        self.next_timestamp += 1;
        body("ts_ok", [("ts", timestamp.into())])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng as _;
    use serde_json::json;

    use super::*;

    fn services(seed: u64) -> Services {
        Services::new(Pcg64Mcg::seed_from_u64(seed))
    }

    fn ask(services: &mut Services, service: Service, node: usize, request: Value) -> Value {
        let mut request = request;
        request["msg_id"] = json!(7);
        let mut answer = Value::Object(services.answer(service, node, &request.to_string()));
        assert_eq!(answer["in_reply_to"].take(), json!(7));
        answer
    }

    fn write(services: &mut Services, service: Service, node: usize, value: u64) {
        let answer = ask(services, service, node, json!({"type": "write", "key": "x", "value": value}));
        assert_eq!(answer["type"], "write_ok");
    }

    fn read(services: &mut Services, service: Service, node: usize) -> Option<u64> {
        ask(services, service, node, json!({"type": "read", "key": "x"}))["value"].as_u64()
    }

    #[test]
    fn stores_follow_lin_kv_protocol() {
        for service in [Service::LinKv, Service::SeqKv] {
            let mut services = services(1);
            let mut code = |request| ask(&mut services, service, 0, request)["code"].as_i64().unwrap_or(0);
            assert_eq!(code(json!({"type": "read", "key": "x"})), 20);
            assert_eq!(code(json!({"type": "cas", "key": "x", "from": 1, "to": 2})), 20);
            let creating =
                json!({"type": "cas", "key": "x", "from": 1, "to": 2, "create_if_not_exists": true});
            assert_eq!(code(creating.clone()), 0);
            assert_eq!(code(creating), 22);
            assert_eq!(code(json!({"type": "cas", "key": "x", "from": 2, "to": 3})), 0);
            assert_eq!(code(json!({"type": "cas", "key": "x", "from": 3})), 12);
            assert_eq!(code(json!({"type": "delete", "key": "x"})), 10);
            assert_eq!(read(&mut services, service, 0), Some(3));
        }
    }

    #[test]
    fn linearizable_store_returns_latest_write() {
        let mut services = services(1);
        for value in 0..100 {
            write(&mut services, Service::LinKv, 0, value);
            assert_eq!(read(&mut services, Service::LinKv, 1), Some(value));
        }
    }

    #[test]
    fn sequential_store_reads_are_stale_but_monotonic() {
        let mut services = services(1);
        let mut stale = 0;
        let mut last_seen = None;
        for value in 0..1000 {
            write(&mut services, Service::SeqKv, 0, value);
            assert_eq!(read(&mut services, Service::SeqKv, 0), Some(value), "a node sees its own writes");
            let seen = read(&mut services, Service::SeqKv, 1);
            assert!(seen >= last_seen);
            assert!(seen.is_none_or(|seen| seen + 32 >= value), "reads lag by at most 32 versions");
            stale += usize::from(seen != Some(value));
            last_seen = seen;
        }
        assert!(stale > 500, "{stale}");
        write(&mut services, Service::SeqKv, 1, 1000);
        assert_eq!(read(&mut services, Service::SeqKv, 1), Some(1000));
    }

    #[test]
    fn sequential_store_converges_when_polled() {
        for seed in 0..20 {
            let mut services = services(seed);
            (0..100).for_each(|value| write(&mut services, Service::SeqKv, 0, value));
            assert!((0..50).any(|_| read(&mut services, Service::SeqKv, 1) == Some(99)), "seed {seed}");
        }
    }

    #[test]
    fn last_write_wins_store_loses_writes_but_converges() {
        let mut services = services(1);
        let mut lost = 0;
        for value in 0..200 {
            write(&mut services, Service::LwwKv, 0, value);
            lost += usize::from(read(&mut services, Service::LwwKv, 0) != Some(value));
        }
        assert!(lost > 20, "{lost}");
        for _ in 0..100 {
            read(&mut services, Service::LwwKv, 0);
        }
        let seen: BTreeSet<_> = (0..100).map(|_| read(&mut services, Service::LwwKv, 0)).collect();
        assert_eq!(seen.len(), 1);
    }

    #[test]
    fn last_write_wins_store_ignores_create_if_not_exists() {
        let creating = json!({"type": "cas", "key": "x", "from": 1, "to": 2, "create_if_not_exists": true});
        assert_eq!(ask(&mut services(1), Service::LwwKv, 0, creating)["code"], 20);
    }

    #[test]
    fn timestamps_increase() {
        let mut services = services(1);
        let mut next = || ask(&mut services, Service::LinTso, 0, json!({"type": "ts"}))["ts"].as_u64();
        assert_eq!([next(), next(), next()], [Some(0), Some(1), Some(2)]);
        assert_eq!(ask(&mut services, Service::LinTso, 0, json!({"type": "read"}))["code"], 10);
    }
}
