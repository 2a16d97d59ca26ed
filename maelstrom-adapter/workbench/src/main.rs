//! The `workbench` binary. The implementation is in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    maelstrom_workbench::main()
}
