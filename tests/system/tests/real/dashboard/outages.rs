//! Tests what the dashboard shows when servers stop or freeze.
//!
//! `.ci/browser` runs these tests.

use std::{net::SocketAddr, thread};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    cluster_with_page,
    events::now_ms,
    page::{open, replay, texts, wait_for_text},
    server_process::{ServerProcess, serve_if_child},
    server_with_page, view,
};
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

/// Returns the time and the command rate of each point of the plot.
fn rates(page: SocketAddr) -> Vec<(u64, Option<f64>)> {
    let points: Vec<(u64, [Option<f64>; 4])> = serde_json::from_value(view(page)["history"].take()).unwrap();
    points.into_iter().map(|(time, values)| (time, values[0])).collect()
}

/// Writes through `server` until the plot gets a new point with a positive rate. Returns the number of points.
fn write_until_plotted(server: &quorate::Server<Words>, page: SocketAddr) -> usize {
    let before = rates(page).len();
    eventually("the plot shows the writes", || {
        server.call(add("a")).unwrap();
        sleep(50 * MILLISECOND);
        let rates = rates(page);
        (rates.get(before..)?.last()?.1 > Some(0.0)).then_some(rates.len())
    })
}

#[test]
#[ignore = "waits for several points of the plot: run .ci/browser"]
fn loss_of_a_server_that_just_got_the_client_leaves_a_gap() {
    let data = tempfile::tempdir().unwrap();
    let (servers, page) = cluster_with_page(data.path());
    wait_until("the first server leads", || {
        servers[0].admin().group("main").transfer("n1").wait(REAL_TIMEOUT).is_ok()
    });
    let before = write_until_plotted(&servers[0], page);
    for _ in 0..20 {
        servers[2].call(add("a")).unwrap();
    }
    servers[2].stop().unwrap();
    let rates = eventually("the plot has two more points", || {
        sleep(100 * MILLISECOND);
        Some(rates(page)).filter(|rates| rates.len() >= before + 2)
    });
    assert!(rates[before..].iter().any(|(_, rate)| rate.is_none()), "{rates:?}");
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn thawed_leader_shows_nothing_old_as_current() {
    if serve_if_child() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let addresses = real_addresses::<3>();
    let mut leader = ServerProcess::spawn(data.path(), &addresses[0], &addresses, None);
    let builder = |address: &String| {
        server_in::<Words>(&data.path().join(directory_name(address)), address).cluster(&addresses)
    };
    let followers = start([&addresses[1], &addresses[2]].map(builder)).map(Result::unwrap);
    let page = leader.wait_for_page();
    wait_until("the first server leads", || {
        followers[0].admin().group("main").transfer("n1").wait(REAL_TIMEOUT).is_ok()
    });
    let mut browser = open(page);
    write_until_plotted(&followers[0], page);

    leader.signal(Signal::STOP);
    let frozen_ms = now_ms();
    sleep(11 * SECOND);
    // The request waits in the kernel, so that it is answered before the server has checked the cluster again.
    let answer = thread::spawn(move || view(page));
    sleep(SECOND);
    let thawed_ms = now_ms();
    leader.signal(Signal::CONT);
    let mut first = answer.join().unwrap();
    assert!(first["servers"]["1"]["clock_ms"].as_u64().unwrap() >= thawed_ms, "{first}");

    let after_freeze = eventually("the plot continues", || {
        sleep(100 * MILLISECOND);
        let mut rates = rates(page);
        rates.retain(|(time, _)| *time > frozen_ms + 1_000);
        rates.last()?.1.map(|_| rates)
    });
    assert_eq!(after_freeze[0].1, None, "the freeze leaves no gap: {after_freeze:?}");
    wait_for_text(&mut browser, "#verdict", "Healthy");
    wait_until("the line has a gap", || {
        sleep(100 * MILLISECOND);
        browser.evaluate("document.querySelector('#rates path.first').getAttribute('d').lastIndexOf('M') > 0")
            == true
    });
    browser.keep_screenshot("thawed");

    // The outdated status lasts too briefly for the page to poll it reliably, so replay it.
    first["is_outdated"] = json!(true);
    first["servers"]["1"]["main"]["role"] = json!("leader");
    replay(&mut browser, &first);
    browser.keep_screenshot("outdated");
    assert_eq!(browser.evaluate("document.getElementById('verdict').className"), "unknown");
    assert_eq!(texts(&mut browser, "#servers .badge")[0], "was leader");
    assert!(texts(&mut browser, "#servers .leader").is_empty());
    assert!(!texts(&mut browser, ".moment").contains(&"now".to_owned()));
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn outdated_or_deposed_leader_is_not_shown_as_leader() {
    let data = tempfile::tempdir().unwrap();
    let (servers, page) = cluster_with_page(data.path());
    let mut browser = open(page);
    write_until_plotted(&servers[0], page);
    let mut view = eventually("all servers respond", || {
        Some(view(page)).filter(|view| view["servers"].as_object().unwrap().len() == 3)
    });
    // A thawed leader keeps its role until it hears of the new term.
    view["servers"]["1"]["main"]["role"] = json!("leader");
    view["servers"]["2"]["main"]["role"] = json!("leader");
    view["servers"]["3"]["main"]["role"] = json!("follower");
    view["leader"] = json!(2);
    replay(&mut browser, &view);
    assert_eq!(texts(&mut browser, "#servers .badge"), ["was leader", "leader", "follower"]);
    assert_eq!(texts(&mut browser, ".moment"), ["now", "now"]);

    view["is_outdated"] = json!(true);
    replay(&mut browser, &view);
    assert_eq!(texts(&mut browser, "#servers .badge"), ["was leader", "was leader", "was follower"]);
    assert!(!texts(&mut browser, ".moment").contains(&"now".to_owned()));
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn point_between_two_gaps_is_drawn() {
    let (_data, _server, page) = server_with_page("127.0.0.1:0");
    let mut browser = open(page);
    let mut view = view(page);
    let gap = [None::<f64>; 4];
    view["history"] = json!([[1_000_000, gap], [1_005_000, [20, 0, 1, 2]], [1_010_000, gap]]);
    replay(&mut browser, &view);
    let length = browser.evaluate("document.querySelector('#rates path.first').getTotalLength()");
    assert!(length.as_f64() > Some(0.0), "{length}");
}
