//! The test node for `echo`.

use std::sync::Mutex;

use clap::ValueEnum;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Responds with the previous request's payload.
    OneBehind,
    /// Responds in uppercase.
    Shouts,
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Request {
    Echo { echo: Value },
}

pub(crate) fn run(bug: Option<Bug>) -> maelstrom::Result {
    let before = Mutex::new(Value::Null);
    maelstrom::run(move |_, Request::Echo { echo }| {
        let echo = match bug {
            None => echo,
            Some(Bug::OneBehind) => {
                before.lock().map(|mut before| std::mem::replace(&mut *before, echo)).unwrap_or_default()
            }
            Some(Bug::Shouts) => json!(echo.as_str().unwrap_or_default().to_uppercase()),
        };
        Ok(json!({ "echo": echo }))
    })
}
