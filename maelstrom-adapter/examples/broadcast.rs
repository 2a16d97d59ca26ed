//! Maelstrom's `broadcast` workload: a message sent to one node must eventually reach all nodes, despite
//! network partitions.
//!
//! **Fast.** A node that receives a message from a client immediately sends it to all other nodes, so each
//! gets one copy after one hop. This is optimal in both message count and latency. On the grid topology that
//! Maelstrom suggests, a message would take up to eight hops, and most nodes would get it twice.
//!
//! **Reliable.** Messages can be lost, but acknowledging each one would double the traffic. Instead, each
//! node asks a peer for missing messages twice per second (anti-entropy). A message's origin node assigns it
//! a sequence number, so one number per origin summarizes what a node has. A node cycles through the peers 1,
//! 2, 4, 8, … positions after itself, so once a partition heals, each round doubles the number of nodes that
//! have a message.
//!
//! `cargo workbench test -w broadcast --node-count 25 --rate 100 --latency 100 --time-limit 20`

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Init,
    Broadcast {
        message: Value,
    },
    Read,
    /// From a peer: messages, each with its origin and sequence number.
    News {
        news: Vec<(String, usize, Value)>,
    },
    /// From a peer: requests missing messages, giving the number of contiguous messages it has per origin.
    Lack {
        complete: BTreeMap<String, usize>,
    },
    /// Timer: starts an anti-entropy round.
    Compare,
}

#[derive(Default)]
struct Known {
    messages: BTreeMap<(String, usize), Value>,
    complete: BTreeMap<String, usize>,
    /// This node's origin ID. It changes on restart, because sequence numbers restart at 0.
    source: String,
    rounds: u32,
}

impl Known {
    fn add(&mut self, news: Vec<(String, usize, Value)>) {
        for (source, number, message) in news {
            self.messages.insert((source.clone(), number), message);
            let complete = self.complete.entry(source.clone()).or_default();
            while self.messages.contains_key(&(source.clone(), *complete)) {
                *complete += 1;
            }
        }
    }
}

fn main() -> maelstrom::Result {
    let known = Mutex::new(Known::default());
    maelstrom::run(move |node, request| {
        let mut known = known.lock();
        match request {
            Request::Init => {
                known.source = format!("{} {:?}", node.name(), UNIX_EPOCH.elapsed().unwrap_or_default());
                node.every(Duration::from_millis(500), Request::Compare);
            }
            Request::Broadcast { message } => {
                let number = known.complete.get(&known.source).copied().unwrap_or(0);
                let news = vec![(known.source.clone(), number, message)];
                known.add(news.clone());
                let news = Request::News { news };
                for other in node.others() {
                    node.send(other, &news);
                }
            }
            Request::Read => {
                return Ok(json!({ "messages": known.messages.values().collect::<Vec<_>>() }));
            }
            Request::News { news } => known.add(news),
            Request::Lack { complete } => {
                let lacks = |source, number| number >= complete.get(source).copied().unwrap_or(0);
                let news = known.messages.iter().filter(|((source, number), _)| lacks(source, *number));
                let news = news.map(|((source, number), message)| (source.clone(), *number, message.clone()));
                node.send(node.sender(), Request::News { news: news.collect() });
            }
            Request::Compare => {
                known.rounds += 1;
                let distance = 1 << (known.rounds % (node.others().len().max(1).ilog2() + 1));
                let mut ring = node.names().iter().cycle().skip_while(|name| *name != node.name());
                let lack = Request::Lack { complete: known.complete.clone() };
                if let Some(other) = ring.nth(distance) {
                    node.send(other, &lack);
                }
            }
        }
        Ok(json!({}))
    })
}
