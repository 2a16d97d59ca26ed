//! Renders a trace as a web page, with the workload's history and a searchable sequence diagram of all
//! messages.
//!
//! The page is a single self-contained file, assembled from these sources:
//!
//! | file | |
//! |---|---|
//! | `page.html`, `style.css` | markup and styles, with light and dark themes |
//! | `story.js` | shows the workload's history |
//! | `model.js` | converts the records to messages, lifelines and spans |
//! | `layout.js` | filters and positions the records |
//! | `diagram.js`, `overview.js` | draw the sequence diagram and the minimap |
//! | `figures.js` | text fitting, hit testing and binary search |
//! | `list.js`, `details.js` | the record list and the details panel |
//! | `main.js` | mouse, keyboard, and search |

mod data;

use super::super::{plan::Plan, trace::Report};

const PAGE: &str = include_str!("page.html");
/// The placeholders in the page, and the text that replaces them.
const PARTS: [(&str, &str); 10] = [
    ("/* style.css */", include_str!("style.css")),
    ("/* model.js */", include_str!("model.js")),
    ("/* layout.js */", include_str!("layout.js")),
    ("/* figures.js */", include_str!("figures.js")),
    ("/* diagram.js */", include_str!("diagram.js")),
    ("/* overview.js */", include_str!("overview.js")),
    ("/* list.js */", include_str!("list.js")),
    ("/* details.js */", include_str!("details.js")),
    ("/* story.js */", include_str!("story.js")),
    ("/* main.js */", include_str!("main.js")),
];
const DATA: &str = "/* data */";

/// Returns a page that shows the report's trace. `plan` is the plan that was executed.
#[must_use]
pub fn html(plan: &Plan, report: &Report) -> String {
    let mut page = PAGE.to_owned();
    for (placeholder, part) in PARTS {
        page = page.replacen(placeholder, part, 1);
    }
    // The data is inserted last, because it may contain the text of a placeholder.
    page.replacen(DATA, &embedded(&data::of(plan, report)), 1)
}

/// Returns JSON that is safe inside a `<script>` element.
fn embedded(data: &data::PageData<'_>) -> String {
    // This cannot fail, because the data has only numbers, strings, and maps with strings as keys.
    let json = serde_json::to_string(data).unwrap_or_default();
    // Even inside a JSON string, `</script>` closes the element, and `<!--` can hide the real closing tag.
    json.replace('<', "\\u003c")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{super::*, *};
    use crate::{Counts, Violation, plan::Profile};

    fn page_of(records: Vec<RecordKind>, violation: Option<Violation>) -> String {
        let mut trace = Trace::new(true);
        for (number, what) in records.into_iter().enumerate() {
            trace.record(Duration::from_millis(number as u64), Some(NodeId(1)), what);
        }
        let simulated = Duration::from_secs(1);
        let counts = Counts::default();
        html(&Profile::Mixed.draw(7, Some(3)), &Report { simulated, counts, requests: 0, trace, violation })
    }

    /// Extracts the JSON data embedded in the page.
    fn data_in(page: &str) -> serde_json::Value {
        let start =
            page.find(r#"<script id="data" type="application/json">"#).expect("there is a place for data");
        let data = &page[start..][page[start..].find('>').expect("it has a start") + 1..];
        serde_json::from_str(&data[..data.find("</script>").expect("it has an end")]).expect("it is JSON")
    }

    #[test]
    fn page_inlines_all_parts_and_has_no_external_links() {
        let page = page_of(vec![RecordKind::Started], None);
        for (mark, part) in PARTS {
            assert!(!page.contains(mark) && page.contains(part), "{mark}");
        }
        assert!(!page.contains(DATA));
        assert!(!page.contains("http:") && !page.contains("https:"), "the page must be self-contained");
    }

    #[test]
    fn page_data_contains_the_seed_nodes_and_record_fields() {
        let sent = RecordKind::Sent { number: 5, to: NodeId(2), text: "n1@1 → n2 TimeoutNow".to_owned() };
        let ended = RecordKind::Ended { number: 5, delivery: Delivery::Lost };
        let data = data_in(&page_of(vec![sent, ended], None));
        assert_eq!(data["seed"], 7);
        assert_eq!(data["nodes"], serde_json::json!(["n1"]));
        assert_eq!(data["records"][0]["what"], "sent");
        assert_eq!(data["records"][0]["text"], "n1@1 → n2 TimeoutNow");
        assert_eq!(data["records"][1]["delivery"], "lost");
        assert_eq!(data["records"][1]["at"], 1000);
    }

    #[test]
    fn text_is_escaped_so_it_cannot_close_the_script_tag() {
        let text = "</script><script>alert('\u{2028}')</script><!--".to_owned();
        let broken = Violation {
            guarantee: "p",
            message: text.clone(),
            at: Duration::ZERO,
            group: "main".to_owned(),
            node: None,
        };
        let page = page_of(vec![RecordKind::Client { client: 0, text: text.clone() }], Some(broken));
        assert!(!page.contains("alert('\u{2028}')</script>"));
        let data = data_in(&page);
        assert_eq!(data["records"][0]["text"], text);
        assert_eq!(data["violation"]["message"], text);
    }
}
