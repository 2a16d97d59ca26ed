//! `quorate recover`: recovers a cluster from data loss on a majority of its servers or from unrepairable
//! corruption.

use std::path::{Path, PathBuf};

use quorate::recovery::RecoveryPlan;

use crate::{
    failure::Failure,
    options::Options,
    terminal::{confirm, print, progress_bar},
};

const WARNING: &str = "\n\
Never start a server of the old cluster again after this. If the missing servers are only partitioned, they may still serve clients:
stop them first.";

const LOSS: &str = "\n\
nothing was changed, because recovering from these directories may lose data.
If no other directory or backup has that data, create a new cluster without it using --into DIRECTORY --accept-loss";

pub(crate) fn run(
    options: &Options,
    survivors: &[PathBuf],
    into: Option<&Path>,
    accept_loss: bool,
) -> Result<(), Failure> {
    let plan = RecoveryPlan::of(survivors).map_err(Failure::of)?;
    print(&plan)?;
    if plan.has_loss() && !accept_loss {
        print(LOSS)?;
        return Err(Failure::Unhealthy);
    }
    let Some(into) = into else {
        return print("\nnothing was changed; to create a new cluster from this data, add --into DIRECTORY");
    };
    let question = "Are all servers of the old cluster stopped, and do you accept the losses above?";
    confirm(options, WARNING, question)?;
    let bar = progress_bar("{bar:40} {pos} of {len} groups ({eta} left)");
    let plan = if accept_loss { plan.accept_loss() } else { plan };
    let made = plan.execute(into, |done, of| {
        bar.set_length(of as u64);
        bar.set_position(done as u64);
    });
    bar.finish_and_clear();
    made.map_err(Failure::of)?;
    print(next_steps(into))?;
    print("\nKeep the old directories until the new cluster works, but do not start a server with them.")
}

/// Returns instructions for starting a new cluster whose first server has the data directory `first`.
pub(crate) fn next_steps(first: &Path) -> String {
    format!(
        "\n{} is the data directory of the new cluster's first server. What to do next:\n\x20 1. Start the \
         application with `Server::builder({first:?})`, using the same address and secret as before, and a \
         `cluster` or `join` list that names another server.\n\x20 2. Start the other servers with empty \
         directories and `.join(ADDRESS)`, where ADDRESS is the first server's address.\n\x20 3. Check the new cluster: `quorate status --server ADDRESS`.\n\x20 4. Replace the \
         clients, or restart their applications. A client never changes clusters.",
        first.display()
    )
}
