//! Tests how the simulator's `trace.html` renders in a browser at two widths.
//!
//! `.ci/browser` runs this test. Set `QUORATE_SCREENSHOTS=DIRECTORY` to save screenshots.

use std::time::Duration;

use quorate::Replicated;
use quorate_simulator::{
    Faults, Random, Simulation,
    plan::{Fault, Planned, PowerLoss, Target},
    run, trace,
    typed::{SimulatedClient, TaskResult, TypedWorkload, typed},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::browser::Browser;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Hall {
    sold: Vec<usize>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    FirstFree,
    Sell(usize),
}

impl Replicated for Hall {
    type Command = Command;
    type Reply = usize;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, command: Command) -> usize {
        if let Command::Sell(seat) = command {
            self.sold.push(seat);
        }
        self.sold.len()
    }

    fn query(&self, (): ()) {}
}

/// Two clients that buy seats. One is so slow that the other takes its seat meanwhile.
struct Buyers;

impl TypedWorkload for Buyers {
    type State = Hall;

    fn state(&self) -> Hall {
        Hall::default()
    }

    fn run_client(&self, hall: &SimulatedClient<Hall>, _random: &mut Random) -> TaskResult {
        let seat = hall.call(Command::FirstFree)?;
        hall.sleep(Duration::from_millis([150, 1_500][hall.number()]));
        hall.call(Command::Sell(seat))?;
        Ok(())
    }

    fn check(&self, hall: &Hall) -> Result<(), String> {
        if hall.sold.is_sorted_by(|a, b| a < b) { Ok(()) } else { Err("a seat is sold twice".into()) }
    }
}

fn page() -> String {
    let mut plan = Simulation::new(1).clients(2).faults(Faults::none()).to_plan();
    let kill = Fault::Crash(PowerLoss::None).on(Target::Leader, Duration::from_millis(200));
    plan.actions = vec![Planned::new(Duration::from_millis(200), kill)];
    trace::html(&plan, &run(plan.clone(), typed(Buyers), true))
}

#[test]
#[ignore = "needs Chromium: run .ci/browser"]
fn trace_page_shows_story_before_messages() {
    let mut browser =
        Browser::start().expect("there is no Chromium: install it, or name it with QUORATE_CHROMIUM");
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("trace.html");
    std::fs::write(&path, page()).unwrap();
    browser.call("Page.navigate", json!({ "url": format!("file://{}", path.display()) }));
    crate::support::wait_until("it is loaded", || browser.evaluate("typeof begin === 'function'") == true);

    let text = browser.evaluate("document.body.innerText").as_str().unwrap().to_owned();
    for words in [
        "3 servers, 1 fault",
        r#"client 1 calls {"Sell":"#,
        "is killed",
        "The failing step",
        "The state before",
    ] {
        assert!(text.contains(words), "{words} is missing: {text}");
    }
    assert!(!text.contains("AppendRequest") && !text.contains("metadata"), "{text}");

    for width in [1_400, 700] {
        let size = json!({ "width": width, "height": 700, "deviceScaleFactor": 1, "mobile": false });
        browser.call("Emulation.setDeviceMetricsOverride", size);
        for view in ["story", "messages"] {
            browser.evaluate(&format!("document.getElementById('to-{view}').click()"));
            browser.evaluate(
                "new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))",
            );
            browser.keep_screenshot(&format!("trace-{view}-{width}"));
            assert_eq!(browser.evaluate("document.body.scrollWidth"), width, "the {view} is too wide");
        }
        assert_eq!(
            browser.evaluate("diagram.yOf(view.selected) > diagram.height / 2"),
            true,
            "nothing leads to it"
        );
        assert_eq!(browser.evaluate("layout.columns"), json!(["n1", "n2", "n3"]));
        assert_eq!(
            browser.evaluate("diagram.xOf('n3') < diagram.right"),
            true,
            "a lane is behind the clients"
        );
    }
    assert!(browser.errors.is_empty(), "{:#?}", browser.errors);
}
