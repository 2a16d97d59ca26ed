//! Tests the workbench's `messages.html` in a browser.
//!
//! `.ci/browser` runs these tests. Set `QUORATE_SCREENSHOTS=DIRECTORY` to save screenshots.

use serde_json::{Value, json};

use super::browser::Browser;
use crate::support::wait_until;

const TEMPLATE: &str = include_str!("../../../../maelstrom-adapter/workbench/src/report/messages.html");

const DRAWN: &str = "new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))";

const PARTITION: &str = "partition: halves n0, n1 | n2, n3, n4";
const PAUSE: &str = "pause: <b>n2</b>";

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
    open_run(&messages, &json!([[500, 900, "partition"]]))
}

/// Opens the page of a run in which the first 60 messages are lost, one per millisecond, during two faults.
fn open_partitioned() -> Browser {
    let mut messages = Vec::new();
    for number in 0..200 {
        let sent = 1_000 * number;
        let received = if number < 60 { None } else { Some(sent + 500) };
        let body = json!({ "type": "append", "term": 3, "index": number });
        messages.push(json!([number % 5, (number + 2) % 5, sent, received, body]));
    }
    open_run(&messages, &json!([[0, 60_000, PARTITION], [0, 50_000, PAUSE]]))
}

fn open_run(messages: &[Value], faults: &Value) -> Browser {
    let nodes = ["n0", "n1", "n2", "n3", "n4"];
    let run = json!({ "nodes": nodes, "services": [], "faults": faults, "missing": 0, "messages": messages });
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("messages.html");
    std::fs::write(&path, TEMPLATE.replace("/*RUN*/", &run.to_string())).unwrap();
    let mut browser = Browser::start().expect("there is no Chromium");
    browser.call("Page.navigate", json!({ "url": format!("file://{}", path.display()) }));
    wait_until("it is loaded", || browser.evaluate("document.querySelector('aside h2') !== null") == true);
    browser
}

fn resize(browser: &mut Browser, width: u32) {
    let size = json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": width < 800 });
    browser.call("Emulation.setDeviceMetricsOverride", size);
    browser.evaluate(DRAWN);
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn label_of_a_lost_message_leaves_its_arrow_visible() {
    // Counts the pixels in the first 20 of a message's arrow that are much more blue than red.
    let blue_pixels = "(message) => {
        const left = xOf(message.from) + (message.to > message.from ? 3 : -23);
        const { data } = pen.getImageData(left, yOf(message.start) - 1, 20, 3);
        return data.filter((red, at) => at % 4 === 0 && data[at + 2] > red + 60).length;
    }";
    let mut browser = open_partitioned();
    let scheme = json!({ "features": [{ "name": "prefers-color-scheme", "value": "light" }] });
    browser.call("Emulation.setEmulatedMedia", scheme);
    for width in [1280, 400] {
        resize(&mut browser, width);
        browser.keep_screenshot(&format!("messages-lost-{width}"));
        assert_eq!(browser.evaluate("isLegible()"), true);
        let counts = browser.evaluate(&format!("messages.slice(5, 10).map({blue_pixels})"));
        let counts: [u32; 5] = serde_json::from_value(counts).unwrap();
        assert!(counts.iter().all(|count| *count >= 16), "at {width} px: {counts:?}");
    }
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn count_of_matches_follows_the_filters() {
    let mut browser = open();
    browser.evaluate("search.value = 'needle'; search.dispatchEvent(new Event('input'))");
    let state = "[document.getElementById('matches').textContent, view.matches.size, view.selected !== null]";
    assert_eq!(browser.evaluate(state), json!(["3 found", 3, true]));

    // The first needle, which the search has selected, is the only one of its type.
    let toggle = "[...document.querySelectorAll('#kinds button')]
        .find((chip) => chip.textContent.startsWith('append_response ')).click()";
    browser.evaluate(toggle);
    assert_eq!(browser.evaluate(state), json!(["2 found", 2, false]));
    browser.evaluate(toggle);
    assert_eq!(browser.evaluate(state), json!(["3 found", 3, false]));
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn names_of_the_faults_in_view_are_not_covered() {
    // Returns the text of each name whose first and last lines are on top, and are not clipped.
    let uncovered = "[...document.querySelectorAll('#faults span')].filter((name) => {
        const { left, top, right, bottom } = name.getBoundingClientRect();
        const corners = [[left + 1, top + 1], [right - 1, bottom - 1]];
        return corners.every(([x, y]) => document.elementFromPoint(x, y) === name);
    }).map((name) => name.textContent)";
    let partition = format!("0.0000–0.0600 s {PARTITION}");
    let pause = format!("0.0000–0.0500 s {PAUSE}");
    let mut browser = open_partitioned();
    for width in [400, 1280] {
        resize(&mut browser, width);
        let views = [
            (0, json!([partition, pause])),
            (20, json!([partition, pause])),
            (55, json!([partition])),
            (100, json!(["no fault in view"])),
        ];
        for (row, names) in views {
            browser.evaluate(&format!("goTo({row}); {DRAWN}"));
            assert_eq!(browser.evaluate(uncovered), names, "row {row} at {width} px");
        }
    }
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
    browser.call("Emulation.setTouchEmulationEnabled", json!({ "enabled": true }));
    resize(&mut browser, 400);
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
