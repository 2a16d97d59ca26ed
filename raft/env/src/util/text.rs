//! Handles text that comes from the application or from outside, such as a panic message.
//!
//! A message shows such text [in quotes](quote), so that it can be [hidden](hide_quoted) from those who must not
//! see the application's data.

use std::fmt::{Display, Write as _};

/// Puts `text` in double quotes, and escapes its control characters.
pub fn quote(text: impl Display) -> String {
    format!("\"{}\"", escape(&text.to_string()))
}

/// Removes everything between the first and the last double quote. Quoted text may itself contain quotes.
pub fn hide_quoted(message: &mut String) {
    if let Some((first, last)) = message.find('"').zip(message.rfind('"')) {
        message.replace_range(first + 1..if first == last { message.len() } else { last }, "…");
    }
}

/// Escapes control characters, as JSON does, so that they cannot forge a log line or control a terminal.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\n' => escaped.push_str("\\n"),
            _ if character.is_control() => drop(write!(escaped, "\\u{:04x}", u32::from(character))),
            _ => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_is_escaped_and_can_be_hidden() {
        let mut message = format!("it panicked: {}; restart it", quote("a \"secret\"\x1b[2J\r\n"));
        assert_eq!(message, r#"it panicked: "a "secret"\u001b[2J\u000d\n"; restart it"#);
        hide_quoted(&mut message);
        assert_eq!(message, r#"it panicked: "…"; restart it"#);
    }
}
