//! `quorate recover`: continues a cluster after a majority of its servers has lost its data, or after damage
//! that they cannot repair.

use std::path::{Path, PathBuf};

use quorate::recovery::RecoveryPlan;

use crate::{
    failure::Failure,
    options::Options,
    terminal::{confirm, print, progress_bar},
};

const WARNING: &str = "\n\
Never start a server of the old cluster again after this. If the missing servers are only cut off, they may still serve clients:
stop them first.";

const LOSS: &str = "\n\
nothing was changed, because a recovery from these directories may lose data. Check whether another directory or a backup has more.
To create a new cluster without the lost data, use --into DIRECTORY --accept-loss";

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
        return print("\nnothing was changed; to create a new cluster from these data, add --into DIRECTORY");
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

/// Returns instructions for the directory of a new cluster's first server.
pub(crate) fn next_steps(first: &Path) -> String {
    format!(
        "\n{} is the directory of the first server of a new cluster. What to do next:\n\
         \x20 1. Start your program with it: `Server::builder({first:?})`, with the address and the secret as before.\n\
         \x20 2. Start the other servers with empty directories, and with `.join(ADDRESS)`, where ADDRESS is that of the first one.\n\
         \x20 3. Check the new cluster: `quorate status --server ADDRESS`.",
        first.display()
    )
}
