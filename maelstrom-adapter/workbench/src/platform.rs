//! Process control and file operations that differ between operating systems.

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

#[cfg(unix)]
mod unix {
    use std::{
        fs, io,
        os::unix::fs::{PermissionsExt as _, symlink},
        path::Path,
        process::Child,
    };

    use rustix::process::{Pid, Signal, kill_process};

    pub(crate) const CAN_PAUSE: bool = true;

    pub(crate) fn set_paused(child: &Child, is_paused: bool) {
        let signal = if is_paused { Signal::STOP } else { Signal::CONT };
        // This fails only if the process has exited, which its stdout reader reports.
        let _exited = kill_process(Pid::from_child(child), signal);
    }

    pub(crate) fn is_executable(metadata: &fs::Metadata) -> bool {
        metadata.is_file() && metadata.permissions().mode() & 0o111 != 0
    }

    /// Atomically points the symlink `latest` in `parent` to the subdirectory `name`.
    pub(crate) fn link_latest(parent: &Path, name: &str) -> io::Result<()> {
        let temporary = parent.join(format!("latest-{name}"));
        symlink(name, &temporary)?;
        fs::rename(&temporary, parent.join("latest"))
    }
}

#[cfg(windows)]
mod windows {
    use std::{fs, io, path::Path, process::Child};

    /// Windows has no SIGSTOP, so the workbench rejects `--nemesis pause`.
    pub(crate) const CAN_PAUSE: bool = false;

    pub(crate) fn set_paused(_: &Child, is_paused: bool) {
        assert!(!is_paused, "option validation rejects the pause nemesis");
    }

    pub(crate) fn is_executable(metadata: &fs::Metadata) -> bool {
        metadata.is_file()
    }

    /// Does nothing, because creating a symlink requires a privilege that most users lack.
    pub(crate) fn link_latest(_parent: &Path, _name: &str) -> io::Result<()> {
        Ok(())
    }
}
