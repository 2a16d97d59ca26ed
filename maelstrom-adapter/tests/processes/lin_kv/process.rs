//! A `lin-kv` process.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;

/// How long to wait for an expected event before failing the test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait when asserting that a node produces no output.
pub(crate) const SILENCE: Duration = Duration::from_millis(300);

/// A `lin-kv` process that is killed on drop.
pub(crate) struct Process {
    child: Child,
    stdin: Option<ChildStdin>,
    stderr: Option<JoinHandle<String>>,
}

/// Starts `lin-kv` with piped stdin, stdout and stderr.
pub(crate) fn spawn() -> Child {
    spawn_with(&[])
}

fn spawn_with(arguments: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_lin-kv"))
        // The tests need every response, even on a very busy machine.
        .args(["--client-timeout-ms", "30000"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Wraps `on_line` to parse each line as JSON. Invalid JSON panics the reader thread, so the test fails
/// waiting for later replies.
fn parsed(mut on_line: impl FnMut(Value)) -> impl FnMut(&str) {
    move |line| on_line(serde_json::from_str(line).unwrap())
}

impl Process {
    /// Starts a process with `arguments`. A separate thread calls `on_line` for each output line.
    pub(crate) fn start_with(arguments: &[&str], on_line: impl FnMut(Value) + Send + 'static) -> Self {
        Self::run(spawn_with(arguments), parsed(on_line))
    }

    fn run(mut child: Child, mut on_line: impl FnMut(&str) + Send + 'static) -> Self {
        let (stdin, stdout, mut stderr) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take().unwrap());
        std::thread::spawn(move || {
            let mut stdout = BufReader::new(stdout.unwrap());
            let mut line = String::new();
            // If the last line is incomplete, the process was killed while writing it.
            while stdout.read_line(&mut line).is_ok() && line.ends_with('\n') {
                on_line(&line);
                line.clear();
            }
        });
        let stderr = std::thread::spawn(move || {
            let mut text = String::new();
            stderr.read_to_string(&mut text).unwrap();
            text
        });
        Self { child, stdin, stderr: Some(stderr) }
    }

    /// Writes raw bytes to stdin.
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.stdin.as_mut().unwrap().write_all(bytes).unwrap();
    }

    /// Writes a message as a line.
    pub(crate) fn send(&mut self, message: &Value) {
        self.write(format!("{message}\n").as_bytes());
    }

    /// Closes stdin and waits for the process to exit. Returns its exit status and log.
    pub(crate) fn end(mut self) -> (ExitStatus, String) {
        drop(self.stdin.take());
        let status = self.child.wait().unwrap();
        (status, self.stderr.take().unwrap().join().unwrap())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
