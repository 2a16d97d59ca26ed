//! Tests the dashboard's list of events.
//!
//! `.ci/browser` runs these tests.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::{
    page::{open, replay, texts, wait_for_text},
    server_process::{ServerProcess, serve_if_child},
    server_with_page, view,
};
use crate::{real::browser::Browser, support::*};

pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn restarted_server_says_since_when_it_has_events() {
    let data = tempfile::tempdir().unwrap();
    let addresses = real_addresses::<3>();
    let builder = |address: &String| {
        server_in::<Words>(&data.path().join(directory_name(address)), address).cluster(&addresses)
    };
    let [first, _second, _third] = start(addresses.each_ref().map(builder)).map(Result::unwrap);
    drop(first);
    // The page shows whole seconds.
    sleep(2 * SECOND);
    let restarted = start_one(builder(&addresses[0]).dashboard("127.0.0.1:0"));
    let mut browser = open(restarted.dashboard_address().unwrap());
    wait_for_text(&mut browser, "#verdict", "Healthy");

    let started_ms = restarted.server_status().events[0].clock_ms;
    let time =
        browser.evaluate(&format!("new Date({started_ms}).toLocaleTimeString('en', {{ hour12: false }})"));
    let note = texts(&mut browser, "#events-note").concat();
    browser.keep_screenshot("restarted");
    assert_contains(&note, &format!("{} for n1", time.as_str().unwrap()));
    assert_contains(&note, "for n2");
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn selected_text_survives_a_refresh() {
    let (_data, _server, page) = server_with_page("127.0.0.1:0");
    let mut browser = open(page);
    wait_for_text(&mut browser, "#verdict", "Healthy");
    let mut view = view(page);
    view["health"]["problems"] = json!(["a problem"]);
    replay(&mut browser, &view);
    for selector in ["#events .text", "#problems li", "#servers tbody th", "#cluster", "#events-note"] {
        let select = format!("getSelection().selectAllChildren(document.querySelector('{selector}'))");
        browser.evaluate(&select);
        let selected = browser.evaluate("getSelection().toString()");
        assert_ne!(selected, "", "{selector}");
        // Add more events than the page shows at first.
        for _ in 0..25 {
            let events = view["events"].as_array_mut().unwrap();
            let text = format!("warning {}", events.len());
            events.push(json!([{ "clock_ms": now_ms(), "kind": "warning", "text": text }, [1]]));
        }
        replay(&mut browser, &view);
        assert_eq!(browser.evaluate("getSelection().toString()"), selected, "{selector}");
        let newest = view["events"].as_array().unwrap().last().unwrap();
        assert_eq!(texts(&mut browser, "#events .text")[0], newest[0]["text"]);
    }
}

#[test]
#[ignore = "needs Chromium and faketime: run .ci/browser"]
fn events_of_servers_with_skewed_clocks_are_shown_on_one_clock() {
    if serve_if_child() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let addresses = real_addresses::<3>();
    let started_ms = now_ms();
    let spawn = |index: usize, skew| ServerProcess::spawn(data.path(), &addresses[index], &addresses, skew);
    let mut servers = [spawn(0, None), spawn(1, Some("+10m")), spawn(2, Some("-20m"))];
    let pages = servers.each_mut().map(ServerProcess::wait_for_page);

    let mut browser = open(pages[0]);
    wait_for_text(&mut browser, "#verdict", "Healthy");
    browser.keep_screenshot("skewed-peers");
    expect_events_between(&mut browser, started_ms, 0);
    wait_for_text(&mut browser, "#events-note", "n2 is 10 min ahead, n3 is 20 min behind");
    let is_merged = |event: &Value| event[1].as_array().unwrap().len() > 1;
    wait_until("an event of several servers is listed once", || {
        view(pages[0])["events"].as_array().unwrap().iter().any(is_merged)
    });

    // This server's clock also differs from the browser's.
    let mut browser = open(pages[1]);
    wait_for_text(&mut browser, "#verdict", "Healthy");
    wait_for_text(&mut browser, "#rates .moment", "now");
    browser.keep_screenshot("skewed-server");
    expect_events_between(&mut browser, started_ms, 600_000);
    let view = view(pages[1]);
    replay(&mut browser, &view);
    let time = format!("new Date({}).toLocaleTimeString('en', {{ hour12: false }})", view["clock_ms"]);
    let time = browser.evaluate(&time);
    assert_contains(&texts(&mut browser, "#updated").concat(), time.as_str().unwrap());
}

/// Checks that the page dates all events between `started_ms` and now, on a clock that is `ahead_ms` ahead.
fn expect_events_between(browser: &mut Browser, started_ms: u64, ahead_ms: u64) {
    browser.evaluate("document.getElementById('older').click()");
    let times = "[...document.querySelectorAll('#events time')].map((time) => Date.parse(time.dateTime))";
    let times: Vec<u64> = serde_json::from_value(browser.evaluate(times)).unwrap();
    // The estimate of a skew includes the time that the server took to respond.
    let expected = started_ms + ahead_ms - 10_000..now_ms() + ahead_ms + 10_000;
    assert!(times.len() >= 6, "{times:?}");
    assert!(times.iter().all(|time| expected.contains(time)), "{times:?} is not within {expected:?}");
}
