//! The timeline: a self-contained HTML page that shows each operation as a bar, with faults in the
//! background.
//!
//! The run's data is embedded in a template as JSON. The page draws on a canvas, so it can show hundreds of
//! thousands of operations. Beyond that, successful operations are sampled and the page displays a notice.

use std::{
    collections::BTreeSet,
    io::{self, Write},
};

use serde_json::{Value, json};

use crate::{
    cluster::node_names::Names,
    history::{Findings, Operation, Outcome, UnknownReason},
    network::wire::Body,
    run::{
        Finished,
        fault_log::{FaultRecord, RestartRecord},
    },
    workload::adapter::WorkloadAdapter,
};

const TEMPLATE: &str = include_str!("timeline.html");

/// The placeholder for the data in the template.
const PLACE: &str = "/*RUN*/";

/// The approximate maximum number of operations on the page.
const OPERATIONS_MAX: usize = 200_000;

/// The maximum length of a request or response description.
const WORDS_MAX: usize = 300;

/// Writes the timeline as HTML.
pub(crate) fn write_timeline(
    finished: &Finished,
    adapter: &dyn WorkloadAdapter,
    findings: &Findings,
    names: &Names,
    out: &mut dyn Write,
) -> io::Result<()> {
    let Some((head, tail)) = TEMPLATE.split_once(PLACE) else {
        return Err(io::Error::other("timeline template has no data placeholder"));
    };
    out.write_all(head.as_bytes())?;
    let problem = findings.problems.first().filter(|problem| !problem.operations.is_empty());
    let suspects: BTreeSet<usize> = problem.iter().flat_map(|problem| &problem.operations).copied().collect();
    let outlines = adapter.outlines();
    let shown = chosen(&outlines, &suspects);
    write!(
        out,
        "{{\"total\":{},\"shown\":{},\"problem\":{},\"duration\":{},\"nodes\":{},\"faults\":{},\"operations\":[",
        outlines.len(),
        shown.len(),
        as_script(&json!(problem.map(|problem| &problem.summary))),
        finished.duration / 1000,
        as_script(&json!(names.all())),
        as_script(&json!(bands(finished, names))),
    )?;
    for (count, place) in shown.into_iter().enumerate() {
        let separator = if count == 0 { "" } else { "," };
        let bar = bar(&adapter.operation(place), suspects.contains(&place));
        write!(out, "{separator}{}", as_script(&bar))?;
    }
    out.write_all(b"]}")?;
    out.write_all(tail.as_bytes())
}

/// Serializes JSON for an inline script, escaping `<` so that no string can close the script element.
pub(crate) fn as_script(value: &Value) -> String {
    value.to_string().replace('<', "\\u003c")
}

/// Returns `[start, end, description]` for each fault and restart, with times in microseconds. A restart
/// lasts until the node responds to `init`.
pub(crate) fn bands(finished: &Finished, names: &Names) -> Vec<Value> {
    let fault = |fault: &FaultRecord| json!([fault.start / 1000, fault.end / 1000, fault.description]);
    let restart = |restart: &RestartRecord| {
        // `up` is `None` if the node was killed again or the run finished before it responded.
        let up = restart.up.unwrap_or(restart.start);
        json!([restart.start / 1000, up / 1000, format!("restart: {}", names.of(restart.node))])
    };
    finished.faults.iter().map(fault).chain(finished.restarts.iter().map(restart)).collect()
}

/// Returns the operations to draw: all errors and unknown outcomes, all operations involved in a problem, and
/// an evenly spaced sample of the rest.
fn chosen(operations: &[Operation<(), ()>], suspects: &BTreeSet<usize>) -> Vec<usize> {
    let is_special = |place: &usize| !operations[*place].outcome.is_served() || suspects.contains(place);
    let special = (0..operations.len()).filter(is_special).count();
    let plain = operations.len() - special;
    let step = plain.div_ceil(OPERATIONS_MAX.saturating_sub(special).max(1)).max(1);
    let mut seen = 0;
    let is_chosen = |place: &usize| {
        if is_special(place) {
            return true;
        }
        seen += 1;
        seen % step == 0
    };
    (0..operations.len()).filter(is_chosen).collect()
}

/// Encodes an operation as `[row, start, duration, outcome, client, is_suspect, description]`, with times in
/// microseconds.
fn bar(operation: &Operation<Body, Body>, is_suspect: bool) -> Value {
    let outcome = match operation.outcome {
        Outcome::Ok(_) => 0,
        Outcome::Failed(_) if operation.outcome.is_served() => 1,
        Outcome::Failed(_) => 2,
        Outcome::Unknown(_) => 3,
    };
    let (start, length) = (operation.call / 1000, (operation.end - operation.call) / 1000);
    let (row, client, suspect) = (operation.row, operation.client, u8::from(is_suspect));
    json!([row, start, length, outcome, client, suspect, description(operation)])
}

fn description(operation: &Operation<Body, Body>) -> String {
    let asked = format!("{} {}", kind(&operation.request), words(&operation.request));
    let answer = match &operation.outcome {
        Outcome::Ok(answer) if answer.len() > 1 => words(answer),
        Outcome::Ok(_) => "ok".to_owned(),
        Outcome::Failed(code) => format!("failed, error {code}"),
        Outcome::Unknown(UnknownReason::Error(code)) => format!("unknown, error {code}"),
        Outcome::Unknown(UnknownReason::TimedOut) => "unknown, timed out".to_owned(),
        Outcome::Unknown(UnknownReason::NodeKilled) => "unknown, node killed".to_owned(),
    };
    format!("{} → {answer}", asked.trim_end())
}

fn kind(body: &Body) -> &str {
    body.get("type").and_then(Value::as_str).unwrap_or_default()
}

/// Formats a message's fields, such as `key 9, value 1`. A field name that equals the message type, as in
/// `echo` and `txn`, is omitted.
fn words(body: &Body) -> String {
    let fields = body.iter().filter(|(name, _)| *name != "type");
    let word = |(name, value): (&String, &Value)| {
        if kind(body).trim_end_matches("_ok") == name { value.to_string() } else { format!("{name} {value}") }
    };
    let text = fields.map(word).collect::<Vec<_>>().join(", ");
    match text.char_indices().nth(WORDS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand_pcg::Pcg64Mcg;

    use crate::options::FaultKind;
    use crate::workload::adapter::{Call, Ending, Typed};
    use crate::workload::lin_kv::LinKv;

    use super::*;

    #[test]
    fn page_contains_the_operations_and_faults() {
        let finished = Finished {
            faults: vec![FaultRecord {
                kind: FaultKind::Pause,
                description: "pause: n0".to_owned(),
                start: 0,
                end: 3_000_000,
            }],
            restarts: vec![RestartRecord { node: 2, start: 4_000_000, up: Some(6_000_000) }],
            ..Finished::default()
        };
        let mut adapter = Typed::new(LinKv::new(1, 1, Pcg64Mcg::seed_from_u64(1)), 1);
        adapter.ask(0);
        let call = Call { client: 1, row: 0, node: 0, sent: 1_000_000 };
        let reply = r#"{"type":"read_ok","in_reply_to":1,"value":"</script>"}"#;
        adapter.end(&call, 6_000_000, Ending::Reply(reply)).unwrap();
        let mut page = Vec::new();
        let names = Names::numbered(3);
        write_timeline(&finished, &adapter, &Findings::default(), &names, &mut page).unwrap();
        let page = String::from_utf8(page).unwrap();
        let start = page.find("{\"total\"").unwrap();
        let end = start + page[start..].find("]}").unwrap() + 2;
        let run: Value = serde_json::from_str(&page[start..end]).unwrap();
        let what = r#"read key 0 → value "</script>""#;
        assert_eq!(run["operations"], json!([[0, 1000, 5000, 0, 1, 0, what]]));
        assert_eq!(run["faults"], json!([[0, 3000, "pause: n0"], [4000, 6000, "restart: n2"]]));
        assert_eq!(page.matches("</script>").count(), 1, "node output must not close the script element");
        assert!(!page.contains("http"), "the page must not need the network");
    }

    #[test]
    fn long_run_is_sampled_but_keeps_unknown_and_flagged_operations() {
        let operation = |call, outcome| Operation {
            client: 1,
            row: 0,
            node: 0,
            call,
            end: call,
            is_final: false,
            request: (),
            outcome,
        };
        let mut operations: Vec<_> = (0..500_000).map(|call| operation(call, Outcome::Ok(()))).collect();
        operations.push(operation(7, Outcome::Unknown(UnknownReason::TimedOut)));
        let shown = chosen(&operations, &BTreeSet::new());
        assert!((100_000..=OPERATIONS_MAX + 1).contains(&shown.len()));
        assert!(shown.contains(&500_000));
        assert_eq!(chosen(&operations, &(0..500_000).collect()).len(), operations.len());
    }
}
