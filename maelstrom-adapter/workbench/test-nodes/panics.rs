//! A test node that panics with a message of two lines.

#![expect(clippy::panic, clippy::print_stdout, reason = "this node panics, with or without the library")]

use std::io::{BufRead as _, stdin};

use clap::ValueEnum;
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Place {
    /// The process exits instead of responding to `init`.
    BeforeInit,
    /// The library catches the panic, and responds to `init` with an error.
    InitHandler,
    /// The process responds to `init`, and exits on the first client request.
    AfterInit,
    /// The library catches the panics, and responds to each client request with an error.
    RequestHandler,
    /// The node has survived a panic, and echoes each request correctly.
    OtherThread,
}

pub(crate) fn run(place: Place) -> maelstrom::Result {
    match place {
        Place::BeforeInit => fail(),
        Place::InitHandler => maelstrom::run(|_, _: Value| fail()),
        Place::RequestHandler => {
            maelstrom::run(|_, request: Value| if request["type"] == "init" { Ok(()) } else { fail() })
        }
        Place::OtherThread => {
            let _panicked = std::thread::spawn(fail).join();
            maelstrom::run(|_, request: Value| {
                if request["type"] == "init" { Ok(json!({})) } else { Ok(json!({ "echo": request["echo"] })) }
            })
        }
        Place::AfterInit => {
            println!("{}", json!({"src": "n0", "dest": "c0", "body": {"type": "init_ok", "in_reply_to": 1}}));
            let _request = stdin().lock().lines().nth(1);
            fail()
        }
    }
}

fn fail() -> maelstrom::Result {
    panic!("out of cheese\nredo from start");
}
