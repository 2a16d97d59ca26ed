//! Tests the dashboard's table of groups.
//!
//! `.ci/browser` runs these tests.

use serde_json::{Value, json};

use super::{
    cluster_with_page,
    page::{open, replay, texts, wait_for_text},
    rendering::expect_legible,
    view,
};
use crate::{real::browser::Browser, support::*};

/// Returns the cells of the row of the group called `name`, without that name.
fn row(browser: &mut Browser, name: &str) -> Vec<String> {
    let position = texts(browser, "#groups tbody th").iter().position(|shown| shown == name);
    let position = position.unwrap_or_else(|| panic!("no row shows {name}"));
    texts(browser, &format!("#groups tbody tr:nth-child({}) td", position + 1))
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn groups_table_shows_leaders_and_placement() {
    let data = tempfile::tempdir().unwrap();
    let (servers, page) = cluster_with_page(data.path());
    let long = "tenant_".repeat(28);
    let markup = "<b>bold</b>";
    let placements =
        [("orders", &["n1", "n2", "n3"][..]), ("remote", &["n2"]), (&long, &["n1"]), (markup, &["n1"])];
    let mut groups = Vec::new();
    for (name, on) in placements {
        for server in &servers {
            groups.push(server.group(name).on(on.iter().copied()).start(Words::default()).unwrap());
        }
    }
    wait_until("n2 leads the orders", || {
        servers[0].admin().group("orders").transfer("n2").wait(REAL_TIMEOUT).is_ok()
    });
    let mut browser = open(page);
    wait_for_text(&mut browser, "#groups-title", "Groups: 4");
    wait_until("the table shows the leaders", || {
        sleep(100 * MILLISECOND);
        row(&mut browser, "orders")[..2] == ["n2", "n1, n2, n3"] && row(&mut browser, markup)[0] == "n1"
    });

    // A move ends too soon for the page to poll it reliably, so replay one.
    let mut moving = view(page);
    let listed = moving["groups"].as_array_mut().unwrap();
    let orders = listed.iter_mut().find(|group| group["name"] == "orders").unwrap();
    orders["is_moving"] = json!(true);
    orders["learners"] = json!([4]);
    replay(&mut browser, &moving);
    expect_legible(&mut browser, "groups");
    assert_eq!(row(&mut browser, "orders")[..2], ["n2", "n1, n2, n3 moving\nnon-voting: n4"]);
    assert_eq!(row(&mut browser, "remote"), ["unknown\nno replica on n1", "n2", "–"]);

    let mut browser = open(page);
    servers[1].stop().unwrap();
    servers[2].stop().unwrap();
    wait_until("the group without a leader comes first", || {
        sleep(100 * MILLISECOND);
        texts(&mut browser, "#groups tbody tr:first-child > *")[..2] == ["orders", "none"]
    });
    assert!(browser.errors.is_empty(), "{:#?}", browser.errors);
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn long_groups_table_keeps_a_group_whose_servers_are_down() {
    let data = tempfile::tempdir().unwrap();
    let (servers, page) = cluster_with_page(data.path());
    let shards = servers[0].group("shard-0").and((1..102).map(|shard| format!("shard-{shard}")));
    let _shards = shards.on(["n1"]).start_all(|_| Words::default()).unwrap();
    let _remote = servers[2].group("remote").on(["n3"]).start(Words::default()).unwrap();
    wait_until("the shards have displaced the remote group", || {
        let view = view(page);
        let is_settled = |group: &Value| group["leader"] == 1 && group["is_moving"] == false;
        view["group_count"] == 103 && view["groups"].as_array().unwrap().iter().all(is_settled)
    });
    servers[2].stop().unwrap();
    let mut browser = open(page);
    wait_for_text(&mut browser, "#groups tbody tr:first-child", "remote");
    assert_eq!(texts(&mut browser, "#groups-title"), ["Groups: 103"]);
    assert_eq!(texts(&mut browser, "#groups tbody th").len(), 100);
    assert_eq!(row(&mut browser, "remote")[1], "n3\nnot responding: n3");
    assert_eq!(
        texts(&mut browser, "#groups tbody tr:last-child"),
        ["and 3 more, which `quorate groups` lists"]
    );
}
