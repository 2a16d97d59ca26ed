//! Prints the output of the command.

use std::{
    fmt::Display,
    io::{self, Write as _},
};

use serde::Serialize;

use crate::failure::Failure;

/// The standard output. `println` would panic if the reader has closed it.
pub(crate) struct Output(io::Stdout);

impl Output {
    pub(crate) fn new() -> Self {
        Self(io::stdout())
    }

    pub(crate) fn line(&mut self, line: impl Display) -> Result<(), Failure> {
        writeln!(self.0, "{line}")?;
        Ok(())
    }

    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(value).map_err(Failure::of)?;
        self.line(text)
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.0.write_all(bytes)?;
        self.0.flush()?;
        Ok(())
    }
}
