//! Reads the dashboard in a browser.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::{real::browser::Browser, support::*};

/// Starts a browser, and waits until it shows the servers.
pub(super) fn open(page: SocketAddr) -> Browser {
    let mut browser = Browser::start().expect("there is no Chromium");
    browser.call("Page.navigate", json!({ "url": format!("http://{page}/") }));
    wait_for_text(&mut browser, "#servers", "Role");
    browser
}

/// Returns the text of each element that matches `selector`.
pub(super) fn texts(browser: &mut Browser, selector: &str) -> Vec<String> {
    let elements = format!("[...document.querySelectorAll({})]", json!(selector));
    serde_json::from_value(browser.evaluate(&format!("{elements}.map((it) => it.innerText)"))).unwrap()
}

#[track_caller]
pub(super) fn wait_for_text(browser: &mut Browser, selector: &str, text: &str) {
    wait_until(&format!("{selector} shows {text:?}"), || {
        sleep(100 * MILLISECOND);
        texts(browser, selector).concat().contains(text)
    });
}

/// Makes the page show `view` from now on, in place of the server's responses.
pub(super) fn replay(browser: &mut Browser, view: &Value) {
    browser.evaluate(&format!(
        "new Promise((shown) => {{
            fetch = async () => ({{ ok: true, json: async () => (setTimeout(shown), {view}) }});
        }})"
    ));
}
