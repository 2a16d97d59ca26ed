//! Checks that the Prometheus and Grafana configurations reference only existing metrics.

use std::{collections::BTreeSet, fs, process::Command};

use serde_json::Value;

use super::{expect_none, source::repository};

fn read(path: &str) -> String {
    fs::read_to_string(repository().join(path)).unwrap()
}

/// Returns the metric names in `text`, without histogram suffixes.
fn metrics(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("quorate_"));
    names.map(|name| name.strip_suffix("_bucket").unwrap_or(name).to_owned()).collect()
}

/// Recursively collects all strings stored under `key` in the dashboard.
fn texts(value: &Value, key: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            found.extend(fields.get(key).and_then(Value::as_str).map(str::to_owned));
            fields.values().for_each(|value| texts(value, key, found));
        }
        Value::Array(values) => values.iter().for_each(|value| texts(value, key, found)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[test]
fn alerts_and_dashboards_use_existing_metrics() {
    // Another test compares this table with the metrics that servers export.
    let known = metrics(&read("docs/metrics.md"));
    let dashboard: Value = serde_json::from_str(&read("docs/monitoring/grafana.json")).unwrap();
    let (mut queries, mut titles) = (Vec::new(), Vec::new());
    texts(&dashboard, "expr", &mut queries);
    texts(&dashboard, "title", &mut titles);
    assert!(queries.len() > 20 && titles.len() > 10, "found too few queries or titles in grafana.json");
    let pages = ["conditions", "limits", "operations", "recovery", "security", "state_machines"];
    let guide = pages.map(|page| read(&format!("docs/guide/{page}.md"))).concat();
    for (file, text) in [
        ("grafana.json", queries.join("\n")),
        ("alerts.yml", read("docs/monitoring/alerts.yml")),
        ("the guide", guide),
    ] {
        let asked = metrics(&text);
        assert!(asked.len() > 5, "found too few metrics in {file}");
        let unknown: Vec<_> = asked.difference(&known).cloned().collect();
        expect_none(&unknown, &format!("{file} references metrics that are not in docs/metrics.md"));
    }
}

#[test]
fn alert_rules_pass_promtool_tests() {
    let rules = repository().join("docs/monitoring/alerts.test.yml");
    match Command::new("promtool").args(["test", "rules"]).arg(rules).output() {
        Ok(output) => assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr)),
        Err(error) if std::env::var_os("CI").is_some() => {
            panic!("cannot run promtool ({error}); install it with .ci/tools")
        }
        Err(_) => println!("skipped: promtool (part of Prometheus) is not installed"),
    }
}

#[test]
fn each_alert_fires_in_a_test_and_each_latency_threshold_is_a_bucket_bound() {
    let rules = read("docs/monitoring/alerts.yml");
    let tests = read("docs/monitoring/alerts.test.yml");
    let names = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    // A test that expects no alert has one line, in braces.
    let untested: Vec<_> =
        names.filter(|name| !tests.contains(&format!("- alertname: {name}\n"))).map(str::to_owned).collect();
    expect_none(&untested, "these alerts fire in no test");
    for rule in rules.lines().filter(|line| line.contains("histogram_quantile")) {
        let seconds: f64 = rule.rsplit_once("> ").unwrap().1.parse().unwrap();
        let micros = std::time::Duration::from_secs_f64(seconds + 1e-9).as_micros();
        assert!(micros.is_power_of_two(), "{rule}");
    }
}
