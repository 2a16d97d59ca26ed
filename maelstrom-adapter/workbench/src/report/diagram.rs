//! The message diagram: a self-contained HTML page that shows all messages between nodes. Time runs downward,
//! with one vertical line per node.

use std::io::{self, Write};
use std::time::Instant;

use serde_json::{Value, json};

use crate::{
    cluster::node_names::Names,
    network::{
        Place,
        journal::{Entry, Journal},
    },
    report::timeline::{as_script, bands},
    run::Finished,
    services::Service,
};

const TEMPLATE: &str = include_str!("messages.html");

/// The placeholder for the data in the template.
const PLACE: &str = "/*RUN*/";

/// Writes the message diagram as HTML.
pub(crate) fn write_diagram(
    finished: &Finished,
    journal: &Journal,
    names: &Names,
    out: &mut dyn Write,
) -> io::Result<()> {
    let Some((head, tail)) = TEMPLATE.split_once(PLACE) else {
        return Err(io::Error::other("message diagram template has no data placeholder"));
    };
    out.write_all(head.as_bytes())?;
    let (entries, missing) = journal.entries();
    let services = Service::ALL.map(Service::name);
    write!(
        out,
        "{{\"nodes\":{},\"services\":{},\"faults\":{},\"missing\":{missing},\"messages\":[",
        as_script(&json!(names.all())),
        json!(services),
        as_script(&json!(bands(finished, names))),
    )?;
    for (count, entry) in entries.enumerate() {
        let separator = if count == 0 { "" } else { "," };
        write!(out, "{separator}{}", as_script(&message(entry, journal.start(), names)))?;
    }
    out.write_all(b"]}")?;
    out.write_all(tail.as_bytes())
}

/// Encodes a message as `[sender, receiver, send time, receive time, body]`, with times in microseconds.
fn message(entry: &Entry, start: Instant, names: &Names) -> Value {
    let received = entry.received.map(|received| microseconds(start, received));
    let places = [entry.from, entry.to].map(|place| column(place, names));
    json!([places[0], places[1], microseconds(start, entry.sent), received, entry.body()])
}

/// Returns a participant's column. Nodes are numbered from 0, followed by the services. Clients are negative:
/// `c7` is -7.
fn column(place: Place, names: &Names) -> Value {
    match place {
        Place::Node(node) => node.into(),
        Place::Service(service) => {
            let place = Service::ALL.iter().position(|other| *other == service).unwrap_or_default();
            (names.count() + place).into()
        }
        Place::Client(client) => (-i64::from(client)).into(),
    }
}

/// Returns the microseconds since `start`, which are negative for earlier times.
fn microseconds(start: Instant, now: Instant) -> i64 {
    let since = |earlier: Instant, later: Instant| {
        i64::try_from(later.saturating_duration_since(earlier).as_micros()).unwrap_or(i64::MAX)
    };
    since(start, now) - since(now, start)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::options::TestOptions;

    use super::*;

    #[test]
    fn page_contains_messages_and_fields() {
        let options = TestOptions::parsed("--node-count 2").unwrap();
        let mut journal = Journal::new(&options);
        let (start, names) = (Instant::now(), options.names());
        let later = |milliseconds| start + Duration::from_millis(milliseconds);
        journal.begin(start);
        let mut send = |from, to, body: Value, sent, received: Option<u64>| {
            let number = journal.sent(later(sent), (from, to), &body.to_string());
            received.into_iter().for_each(|received| journal.received(number, later(received)));
        };
        let (node, service) = (Place::Node, Place::Service(Service::SeqKv));
        send(Place::Client(7), node(0), json!({"type": "read"}), 1, Some(1));
        send(node(0), node(1), json!({"type": "vote", "words": "</script>".repeat(99)}), 2, None);
        send(node(1), service, json!(["odd"]), 3, Some(5));
        let mut page = Vec::new();
        write_diagram(&Finished::default(), &journal, &names, &mut page).unwrap();
        let page = String::from_utf8(page).unwrap();
        let start = page.find("{\"nodes\"").unwrap();
        let end = page.find("]};\n").unwrap() + 2;
        let run: Value = serde_json::from_str(&page[start..end]).unwrap();
        assert_eq!(run["messages"][0], json!([-7, 0, 1000, 1000, {"type": "read"}]));
        assert_eq!(run["messages"][1][3], Value::Null);
        assert!(run["messages"][1][4]["words"].as_str().unwrap().ends_with("… (891 bytes)"));
        assert_eq!(run["messages"][2], json!([1, 3, 3000, 5000, {"body": ["odd"]}]));
        assert_eq!(page.matches("</script>").count(), 1, "node output must not close the script element");
        assert!(!page.contains("http"), "the page must not need the network");
    }

    #[test]
    fn long_run_keeps_first_and_last_messages() {
        let options = TestOptions::parsed("--node-count 2").unwrap();
        let mut journal = Journal::new(&options);
        let now = Instant::now();
        for _ in 0..50_000 {
            let number = journal.sent(now, (Place::Node(0), Place::Node(1)), "{}");
            journal.received(number, now);
        }
        let (entries, missing) = journal.entries();
        assert_eq!((entries.filter(|entry| entry.received.is_some()).count(), missing), (40_000, 10_000));
    }
}
