//! Asks for confirmation before something that cannot be undone.

use std::io::{self, IsTerminal as _, Write as _};

use clap::Args;

use crate::failure::Failure;

/// Whether to ask before something that cannot be undone.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    /// Do not ask for confirmation. For scripts
    #[arg(long, short)]
    yes: bool,
}

impl Confirmation {
    /// Asks the user for confirmation, and fails if it is refused. `consequences` describes in sentences what will
    /// change.
    pub(crate) fn confirm(self, consequences: &str, question: &str) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(Failure::Usage(format!(
                "{consequences}\nThere is no terminal to ask for confirmation: add --yes to confirm"
            )));
        }
        eprint!("{consequences}\n{question} [y/N] ");
        io::stderr().flush()?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Failure::Failed("nothing was done".to_owned())),
        }
    }
}
