//! Maelstrom's workload `broadcast`: a client gives a message to one node, and soon all nodes have it, even
//! if the network was partitioned.
//!
//! **Fast.** The node that receives a message from a client sends it to all others at once. Each node gets it
//! once, after a single hop. No method can use fewer messages, because every node must get one, and none can
//! be faster. The topology that Maelstrom suggests is a grid. Along its links, a message would take up to
//! eight hops, and most nodes would get it twice.
//!
//! **Reliable.** Messages can be lost, and an acknowledgement for each would double their number. Instead,
//! twice a second each node asks another one for the messages that it lacks. For this, messages are numbered
//! by the node that received them from a client. So a node only needs one number for each other node to
//! describe what it has. It asks the nodes 1, 2, 4, 8, … places after itself, in turn. So after a partition,
//! each round doubles the nodes that have a message.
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
    /// Between nodes: messages, each with the node that received it and its number there.
    News {
        news: Vec<(String, usize, Value)>,
    },
    /// Between nodes: for each node, how many of its messages the sender has without a gap. It lacks the
    /// later ones.
    Lack {
        complete: BTreeMap<String, usize>,
    },
    /// From a node to itself: it is time to ask another node.
    Compare,
}

#[derive(Default)]
struct Known {
    messages: BTreeMap<(String, usize), Value>,
    complete: BTreeMap<String, usize>,
    /// The name of this node in message numbers. It is new after each start, because the node counts from 0
    /// again.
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
