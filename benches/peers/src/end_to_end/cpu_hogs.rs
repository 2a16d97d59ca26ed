//! Processes that keep every CPU busy, like other services on a shared host.

use std::{
    io,
    process::{Child, Command},
    thread,
};

/// One busy loop per CPU. Dropping this value kills them.
pub(super) struct CpuHogs(Vec<Child>);

impl CpuHogs {
    /// Starts the loops as child processes, so that they share a scheduling group with the servers.
    pub(super) fn start() -> io::Result<Self> {
        let mut hogs = Self(Vec::new());
        for _ in 0..thread::available_parallelism()?.get() {
            let arguments = ["--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"];
            hogs.0.push(Command::new("setpriv").args(arguments).spawn()?);
        }
        Ok(hogs)
    }
}

impl Drop for CpuHogs {
    fn drop(&mut self) {
        for hog in &mut self.0 {
            // Fails only if the process has already exited.
            let _exited = hog.kill().and_then(|()| hog.wait());
        }
    }
}
