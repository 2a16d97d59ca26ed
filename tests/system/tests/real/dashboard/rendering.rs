//! Tests dashboard rendering at phone and desktop sizes, in dark and light mode.
//!
//! `.ci/browser` runs this test. Set `QUORATE_SCREENSHOTS=DIRECTORY` to save screenshots.

use serde_json::json;

use super::{cluster_with_page, server_with_page};
use crate::{real::browser::Browser, support::*};

/// A script that returns a list of legibility problems on the page.
const COMPLAINTS: &str = include_str!("complaints.js");

const SIZES: [(&str, u32, u32); 2] = [("desktop", 1_200, 900), ("phone", 390, 844)];

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn dashboard_is_legible_in_all_layouts() {
    let mut browser =
        Browser::start().expect("there is no Chromium: install it, or name it with QUORATE_CHROMIUM");
    let data = tempfile::tempdir().unwrap();
    let (servers, page) = cluster_with_page(data.path());
    let orders = servers.each_ref().map(|server| server.group("orders").start(Words::default()).unwrap());
    servers[2].stop().unwrap();
    browser.call("Page.navigate", json!({ "url": format!("http://{page}/") }));

    let is_drawn = |browser: &mut Browser| {
        servers[0].call(add("a")).unwrap();
        let lines = "[...document.querySelectorAll('path.first, path.second')].filter((line) => line.getAttribute('d').includes('L'))";
        let has_lines = browser.evaluate(&format!("{lines}.length")) == 4;
        has_lines && browser.evaluate("document.body.innerText.includes('not responding')") == true
    };
    wait_until("both plots have their lines, and the third server is missed", || {
        sleep(50 * MILLISECOND);
        is_drawn(&mut browser)
    });
    assert_eq!(browser.evaluate("document.getElementById('groups').innerText.includes('orders')"), true);
    wait_until("the plots mark the warning about the third server", || {
        sleep(50 * MILLISECOND);
        browser.evaluate("document.querySelector('#rates .mark') !== null") == true
    });
    expect_truth(&mut browser);

    expect_legible(&mut browser, "outage");
    let look_back = "(() => { const plot = document.querySelector('#rates svg'); plot.focus(); \
                     plot.dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowLeft' })); \
                     return document.activeElement === plot && document.querySelector('#rates .moment').textContent !== 'now'; })()";
    assert_eq!(browser.evaluate(look_back), true, "the keyboard chooses another time");
    assert!(browser.errors.is_empty(), "{:#?}", browser.errors);
    drop(orders);
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn dashboard_shows_missing_low_and_old_data_as_such() {
    let mut browser = Browser::start().expect("there is no Chromium");
    let (_data, server, page) = server_with_page("127.0.0.1:0");
    browser.call("Page.navigate", json!({ "url": format!("http://{page}/") }));
    let mut text = |selector: &str| {
        sleep(50 * MILLISECOND);
        browser.evaluate("document.querySelector('#rates svg')?.dispatchEvent(new PointerEvent('pointermove', { clientX: 9999 }))");
        browser.evaluate(&format!("document.querySelector('{selector}')?.textContent ?? ''")).to_string()
    };
    wait_until("the empty plot has a label", || text("#rates svg").contains("No data yet"));
    wait_until("a low rate is not rounded to zero", || {
        server.call(add("a")).unwrap();
        sleep(3 * SECOND);
        text("#rates .value").contains("commands 0.")
    });
    assert_eq!([text("#servers .badge"), text("#rates .moment")], ["\"leader\"", "\"now\""]);
    drop(server);
    wait_until("the page notices", || text("#verdict").contains("has not responded"));
    assert_eq!(text("#servers .badge"), "\"was leader\"");
    assert_ne!(text("#rates .moment"), "\"now\"");
    browser.keep_screenshot("stale");
    let exceptions = browser.errors.iter().filter(|error| error["exceptionDetails"].is_object());
    assert_eq!(exceptions.count(), 0, "{:#?}", browser.errors);
}

/// Checks the verdict on a cluster without its third server, and that the numbers of the others fit together.
fn expect_truth(browser: &mut Browser) {
    wait_until("the page says what the cluster can take", || {
        sleep(200 * MILLISECOND);
        let verdict = browser.evaluate("document.getElementById('verdict').innerText").to_string();
        verdict.contains("can tolerate no more failures") && verdict.contains("no response from n3")
    });
    let rows = "[...document.querySelectorAll('#servers tbody tr')].slice(0, 2).map((row) => \
                ['Behind', 'Committed', 'Applied', 'Log'].map((label) => row.querySelector(`[data-label=${label}]`).firstChild.data))";
    let rows: Vec<[String; 4]> = serde_json::from_value(browser.evaluate(rows)).unwrap();
    let number = |text: &String| text.replace(',', "").parse::<u64>().unwrap();
    let committed = rows.iter().map(|row| number(&row[1])).max().unwrap();
    for [behind, _, applied, log] in &rows {
        assert!(number(behind) + number(applied) == committed && log.ends_with("KiB"), "{rows:?}");
    }
}

/// Checks the page in every size and color scheme, and saves screenshots whose names start with `scene`.
pub(super) fn expect_legible(browser: &mut Browser, scene: &str) {
    for (name, width, height) in SIZES {
        for scheme in ["light", "dark"] {
            let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": name == "phone" });
            browser.call("Emulation.setDeviceMetricsOverride", size);
            let scheme_feature = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
            browser.call("Emulation.setEmulatedMedia", scheme_feature);
            browser.evaluate(
                "new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))",
            );
            browser.keep_screenshot(&format!("{scene}-{name}-{scheme}"));
            let complaints = browser.evaluate(COMPLAINTS);
            assert_eq!(complaints, json!([]), "{name}, {scheme}");
        }
    }
}
