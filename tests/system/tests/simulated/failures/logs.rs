//! Tests that the log has no values from failed or rejected requests.

use super::*;
use crate::support::log::Log;

const PASSWORD: &str = "hunter2";

/// The state machine of a client that sends text where a [`List`] expects a number.
#[derive(Clone, Serialize, Deserialize)]
struct Texts;

#[derive(Serialize, Deserialize)]
enum TextCommand {
    Push(String),
}

impl Replicated for Texts {
    type Command = TextCommand;
    type Reply = usize;
    type Query = String;
    type Answer = ();

    fn apply(&mut self, _: TextCommand) -> usize {
        0
    }

    fn query(&self, _: String) {}
}

#[test]
fn rejected_request_is_logged_without_its_values() {
    simulate(|| {
        let [address] = addresses();
        let log = Log::default();
        let _server = BUGGY.start::<List>(server(&address).logger(log.logger()));
        let client = client::<Texts>(&[address]).with_timeout(SECOND);
        client.call(TextCommand::Push(PASSWORD.to_owned())).unwrap_err();
        client.query(PASSWORD.to_owned()).unwrap_err();
        let text = log.text();
        assert!(!text.contains(PASSWORD), "{text}");
        assert_contains(&text, "invalid type: string, expected u64");
        assert_contains(&text, "invalid type: string, expected unit");
    });
}

#[test]
fn failed_command_is_shown_to_an_admin_but_not_logged() {
    simulate_with_panics(|| {
        let [address] = addresses();
        let log = Log::default();
        let server = BUGGY.start::<List>(server(&address).logger(log.logger()));
        let index = poison(&server);
        sleep(20 * SECOND);
        let text = log.text();
        assert!(!text.contains("Push"), "{text}");
        assert_contains(&text, &format!("stopped applying commands at index {index}"));
        assert_contains(&format!("{:?}", admin(&[address]).status().unwrap()), r#"{\"Push\":666}"#);
    });
}
