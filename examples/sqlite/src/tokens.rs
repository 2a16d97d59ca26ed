//! Splits SQL into tokens.
//!
//! For valid SQL, names, quotes and comments must start and end exactly where `sqlite3GetToken` says. Otherwise
//! a client could hide a reserved name from the sandbox.

/// An iterator over SQL tokens: words, quoted strings, parameters and symbols. Comments are skipped. An
/// unterminated quote or `/*` extends to the end of the input.
pub struct Tokens<'a> {
    rest: &'a str,
}

impl<'a> Tokens<'a> {
    /// Creates a tokenizer for `sql`.
    pub fn new(sql: &'a str) -> Self {
        Self { rest: sql }
    }

    /// Returns the input that has not been consumed yet.
    pub fn rest(&self) -> &'a str {
        self.rest
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let text = skip_comments(self.rest);
        let length = match text.chars().next()? {
            quote @ ('\'' | '"' | '`') => quoted_length(text, quote),
            '[' => text.find(']').map(|position| position + 1),
            '/' if text.starts_with("/*") => None,
            '$' | '@' | ':' | '#' => parameter_length(text),
            first if is_in_word(first) => text.find(|letter| !is_in_word(letter)),
            symbol => Some(symbol.len_utf8()),
        };
        let (token, rest) = text.split_at(length.unwrap_or(text.len()));
        self.rest = rest;
        Some(token)
    }
}

/// Removes the outer quotes of a token, if it has any.
pub fn unquote(token: &str) -> &str {
    let Some(rest) = token.strip_prefix(['\'', '"', '`', '[']) else { return token };
    rest.strip_suffix(['\'', '"', '`', ']']).unwrap_or(token)
}

fn is_in_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || matches!(letter, '_' | '$') || !letter.is_ascii()
}

/// Returns the length of a quoted token, in which a doubled quote is an escape.
fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut length = 0;
    while text[length..].starts_with(quote) {
        length += text[length + 1..].find(quote)? + 2;
    }
    Some(length)
}

/// Returns the length of a named parameter. In the Tcl form `$a::b(c)`, nothing in `c` opens a quote or comment.
fn parameter_length(text: &str) -> Option<usize> {
    let mut length = 1 + text[1..].find(|letter| !is_in_word(letter) && letter != ':')?;
    if text[length..].starts_with('(') {
        length += text[length..].find(|letter: char| letter == ')' || letter.is_ascii_whitespace())? + 1;
    }
    Some(length)
}

/// Strips leading whitespace, byte order marks and complete comments from `text`.
fn skip_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|letter| matches!(letter, ' ' | '\t'..='\r' | '\u{feff}'));
        if text.starts_with("--") {
            text = text.split_once('\n').map_or("", |(_, rest)| rest);
        } else if let Some((_, rest)) = text.strip_prefix("/*").and_then(|text| text.split_once("*/")) {
            text = rest;
        } else {
            return text;
        }
    }
}
