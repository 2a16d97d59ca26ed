//! Tests the workbench's `messages.html` in a browser.
//!
//! `.ci/browser` runs these tests. Set `QUORATE_SCREENSHOTS=DIRECTORY` to save screenshots.

use serde_json::json;

use super::browser::Browser;
use crate::support::wait_until;

const TEMPLATE: &str = include_str!("../../../../maelstrom-adapter/workbench/src/report/messages.html");

const DRAWN: &str = "new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))";

/// Opens the page of a run with five nodes, in which three of the messages mention a needle.
fn open() -> Browser {
    let kinds =
        ["append", "append_response", "heartbeat", "heartbeat_response", "pre_vote", "vote", "propose"];
    let mut messages = Vec::new();
    for number in 0..300 {
        let word = if number % 100 == 50 { "needle" } else { "hay" };
        let body = json!({ "type": kinds[number % kinds.len()], "word": word });
        // Many messages share a timestamp.
        let sent = 1_000 * (number / 200);
        messages.push(json!([number % 5, (number + 1) % 5, sent, sent, body]));
    }
    let nodes = ["n0", "n1", "n2", "n3", "n4"];
    let faults = json!([[500, 900, "partition"]]);
    let run = json!({ "nodes": nodes, "services": [], "faults": faults, "missing": 0, "messages": messages });
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("messages.html");
    std::fs::write(&path, TEMPLATE.replace("/*RUN*/", &run.to_string())).unwrap();
    let mut browser = Browser::start().expect("there is no Chromium");
    browser.call("Page.navigate", json!({ "url": format!("file://{}", path.display()) }));
    wait_until("it is loaded", || browser.evaluate("document.querySelector('aside h2') !== null") == true);
    browser
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn search_wraps_around_on_both_scales() {
    let mut browser = open();
    for _ in ["by step", "by time"] {
        browser.evaluate(
            "goTo(steps.length); search.value = 'needle'; search.dispatchEvent(new Event('input'))",
        );
        let selected = [false, false, false, true, true].map(|is_back| {
            let key = format!("new KeyboardEvent('keydown', {{ key: 'Enter', shiftKey: {is_back} }})");
            browser.evaluate(&format!("search.dispatchEvent({key}); messages.indexOf(view.selected)"))
        });
        let first = selected[2].as_u64().expect("a match is selected");
        assert_eq!(selected, [1, 2, 3, 2, 1].map(|steps| json!((first + 100 * steps) % 300)));
        browser.evaluate("document.getElementById('time').click()");
    }
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn page_works_with_all_types_switched_off() {
    let mut browser = open();
    let toggle_all = "document.querySelectorAll('#kinds button').forEach((chip) => chip.click())";
    let click_map = "map.dispatchEvent(new MouseEvent('mousedown'))";
    for action in [toggle_all, "document.getElementById('time').click()", click_map, toggle_all] {
        browser.evaluate(action);
        browser.evaluate(DRAWN);
    }
    assert!(browser.errors.is_empty(), "{:#?}", browser.errors);
    assert_eq!(browser.evaluate("Number.isFinite(view.top) && steps.length"), 600);
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn page_is_legible_and_scrolls_on_a_phone() {
    let mut browser = open();
    let size = json!({ "width": 400, "height": 800, "deviceScaleFactor": 1, "mobile": true });
    browser.call("Emulation.setDeviceMetricsOverride", size);
    browser.call("Emulation.setTouchEmulationEnabled", json!({ "enabled": true }));
    browser.evaluate(DRAWN);
    browser.keep_screenshot("messages-phone");
    assert_eq!(browser.evaluate("[innerWidth, document.body.scrollWidth]"), json!([400, 400]));
    assert_eq!(browser.evaluate("xOf(4) < diagram.clientWidth && isLegible() && visible() > 20"), true);

    for (kind, heights) in [("touchStart", &[500][..]), ("touchMove", &[300]), ("touchEnd", &[])] {
        let points: Vec<_> = heights.iter().map(|y| json!({ "x": 200, "y": y })).collect();
        browser.call("Input.dispatchTouchEvent", json!({ "type": kind, "touchPoints": points }));
    }
    wait_until("the diagram scrolls", || browser.evaluate("view.top > 5") == true);
    assert!(browser.errors.is_empty(), "{:#?}", browser.errors);
}
