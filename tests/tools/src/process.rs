//! Runs a process with time and memory limits.

use std::{
    io::{self, BufRead as _, BufReader, Read},
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread,
    time::{Duration, Instant},
};

/// A process's exit status and output.
pub(crate) struct Ended {
    /// `None` if the process timed out.
    pub(crate) status: Option<ExitStatus>,
    /// Combined stdout and stderr.
    pub(crate) output: String,
    pub(crate) took: Duration,
}

/// The address space limit in bytes (Linux only), which stops mutants that allocate without bound. Must be
/// well above 4 GiB, which the server tests use even without a mutant.
#[cfg(target_os = "linux")]
const MEMORY_BYTES: u64 = 12 << 30;

/// Runs `command` until it exits, times out, or prints a line for which `is_enough` returns true.
pub(crate) fn run_bounded(
    command: &mut Command,
    limit: Duration,
    is_enough: impl Fn(&str) -> bool,
) -> io::Result<Ended> {
    let begin = Instant::now();
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    bound_memory(&child);
    let (sender, lines) = mpsc::channel();
    forward_lines(child.stdout.take(), sender.clone());
    forward_lines(child.stderr.take(), sender);
    let mut output = String::new();
    let is_in_time = loop {
        match lines.recv_timeout(limit.saturating_sub(begin.elapsed())) {
            Ok(_) if begin.elapsed() > limit => break false,
            Ok(line) => {
                output.extend([&line, "\n"]);
                if is_enough(&line) {
                    child.kill()?;
                    break true;
                }
            }
            Err(error) => break error == RecvTimeoutError::Disconnected,
        }
    };
    if !is_in_time {
        child.kill()?;
    }
    Ok(Ended { status: Some(child.wait()?).filter(|_| is_in_time), output, took: begin.elapsed() })
}

/// Reads on a separate thread, because a process blocks if one of its output pipes is not drained.
fn forward_lines(source: Option<impl Read + Send + 'static>, lines: Sender<String>) {
    thread::spawn(move || {
        let read = source.into_iter().flat_map(|source| BufReader::new(source).split(b'\n'));
        read.map_while(Result::ok)
            .try_for_each(|line| lines.send(String::from_utf8_lossy(&line).into_owned()))
    });
}

#[cfg(target_os = "linux")]
fn bound_memory(child: &Child) {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};
    let limit = Rlimit { current: Some(MEMORY_BYTES), maximum: Some(MEMORY_BYTES) };
    // Ignore errors: the process may already have exited, and the timeout still applies.
    let _ = prlimit(Some(Pid::from_child(child)), Resource::As, limit);
}

#[cfg(not(target_os = "linux"))]
fn bound_memory(_: &Child) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hanging_program_is_killed_after_the_timeout() {
        let ended =
            run_bounded(Command::new("sleep").arg("1000"), Duration::from_millis(50), |_| false).unwrap();
        assert!(ended.status.is_none());
    }

    #[test]
    fn exit_status_stdout_and_stderr_are_captured() {
        let mut command = Command::new("sh");
        let ended = run_bounded(
            command.args(["-c", "echo one; echo two >&2; exit 3"]),
            Duration::from_secs(60),
            |_| false,
        );
        let ended = ended.unwrap();
        assert_eq!(ended.status.and_then(|status| status.code()), Some(3));
        assert!(ended.output.contains("one\n") && ended.output.contains("two\n"));
    }

    #[test]
    fn program_is_killed_when_an_output_line_matches() {
        let mut command = Command::new("sh");
        command.args(["-c", "echo one; echo two; exec sleep 1000"]);
        let ended = run_bounded(&mut command, Duration::from_secs(500), |line| line == "two").unwrap();
        assert!(ended.status.is_some_and(|status| !status.success()));
        assert_eq!(ended.output, "one\ntwo\n");
    }
}
