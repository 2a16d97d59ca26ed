//! Runs a program that may never end, or may use all memory.

use std::{
    io::{self, BufRead as _, BufReader, Read},
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread,
    time::{Duration, Instant},
};

/// The exit status and the output of a program.
pub(crate) struct Ended {
    /// `None` if the program has exceeded its time limit.
    pub(crate) status: Option<ExitStatus>,
    /// Its stdout and stderr.
    pub(crate) output: String,
    pub(crate) took: Duration,
}

/// The limit of a program's address space, in bytes. It ends a mutant that allocates without end. It must be well above
/// 4 GiB, which the check `servers` uses without any mutant. Only Linux has this limit.
#[cfg(target_os = "linux")]
const MEMORY_BYTES: u64 = 12 << 30;

/// Runs `command` until it ends, until the time limit, or until it has printed a line for which `is_enough` is true.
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

/// Reads on a thread of its own, because a program blocks if nobody reads one of its outputs.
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
    // If this fails or the program has already ended, there is still the time limit.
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
