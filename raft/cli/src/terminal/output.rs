//! Prints the output of the command. `println` would panic if the reader has closed the standard output.

use std::{
    fmt::Display,
    io::{self, Write as _},
};

use serde::Serialize;

use crate::failure::Failure;

pub(crate) fn line(line: impl Display) -> Result<(), Failure> {
    writeln!(io::stdout(), "{line}")?;
    Ok(())
}

pub(crate) fn json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(Failure::of)?;
    line(text)
}

pub(crate) fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    io::stdout().write_all(bytes)?;
    io::stdout().flush()?;
    Ok(())
}
