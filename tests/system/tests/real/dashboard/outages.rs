//! Tests what the dashboard shows when servers stop or freeze.
//!
//! `.ci/browser` runs these tests.

use std::{
    env,
    io::{self, BufRead as _, BufReader, Read as _},
    process::{self, Stdio},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{cluster_with_page, server_with_page, view};
use crate::{real::browser::Browser, support::*};

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn lost_leader_leaves_a_gap_in_the_plot_and_keeps_its_events() {
    let mut browser = Browser::start().expect("there is no Chromium");
    let data = tempfile::tempdir().unwrap();
    let (servers, page) = cluster_with_page(data.path());
    let leader = servers[2].id().to_string();
    wait_until("the third server leads", || {
        servers[0].admin().group("main").transfer(&leader).wait(REAL_TIMEOUT).is_ok()
    });
    let addresses: Vec<_> = servers.iter().map(|server| server.address().unwrap()).collect();
    let client = client::<Words>(&addresses);
    let rates_after = |points: usize| {
        eventually("the plot has enough points", || {
            client.call(add("a")).unwrap();
            let history = view(page)["history"].take();
            let rates: Vec<_> = history.as_array().unwrap().iter().map(|point| point[1][0].clone()).collect();
            (rates.len() >= points).then_some(rates)
        })
    };
    let before = rates_after(2).len();
    servers[2].stop().unwrap();
    let rates = rates_after(before + 3);
    assert!(rates[before..].contains(&Value::Null) && rates[before + 2].as_f64() > Some(0.0), "{rates:?}");

    browser.call("Page.navigate", json!({ "url": format!("http://{page}/") }));
    wait_until("the page names the server whose events may be missing", || {
        browser.evaluate("document.body?.innerText.includes('Some events of n3 may be missing')") == true
    });
    browser.evaluate("document.getElementById('older').click()");
    let events = browser.evaluate("document.getElementById('events').innerText").to_string();
    assert_contains(&events, "this server is n3 of 3");
}

/// Set in the process that runs the server.
const IS_SERVER: &str = "QUORATE_TEST_IS_SERVER";

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn thawed_server_does_not_show_its_old_status() {
    if env::var_os(IS_SERVER).is_some() {
        let (_data, _server, page) = server_with_page("127.0.0.1:0");
        println!("\npage {page}");
        io::stdin().read_to_end(&mut Vec::new()).unwrap();
        return;
    }
    let mut browser = Browser::start().expect("there is no Chromium");
    let mut command = process::Command::new(env::current_exe().unwrap());
    command
        .args([thread::current().name().unwrap(), "--exact", "--ignored", "--nocapture"])
        .env(IS_SERVER, "1");
    let mut server = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(server.stdout.take().unwrap()).lines().map(Result::unwrap);
    let page = lines.find_map(|line| line.strip_prefix("page ")?.parse().ok()).unwrap();
    browser.call("Page.navigate", json!({ "url": format!("http://{page}/") }));
    let verdict = "document.getElementById('verdict')?.innerText";
    wait_until("it is healthy", || browser.evaluate(verdict).to_string().contains("Healthy"));

    let pid = Pid::from_child(&server);
    kill_process(pid, Signal::STOP).unwrap();
    // The request waits in the kernel, so that it is answered before the server has checked the cluster again.
    let answer = thread::spawn(move || view(page));
    sleep(12 * SECOND);
    let thawed_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    kill_process(pid, Signal::CONT).unwrap();
    let first = answer.join().unwrap();
    assert!(u128::from(first["servers"]["1"]["clock_ms"].as_u64().unwrap()) >= thawed_ms, "{first}");

    wait_until("it is healthy again", || browser.evaluate(verdict).to_string().contains("Healthy"));

    // The outdated status lasts too briefly for the page to poll it reliably, so replay it.
    browser.evaluate(&format!("fetch = async () => Response.json({{ ...{first}, is_outdated: true }})"));
    wait_until("the page does not judge an outdated status", || {
        browser.evaluate("document.getElementById('verdict').className") == "unknown"
    });
    drop(server.stdin.take());
    assert!(server.wait().unwrap().success());
}
