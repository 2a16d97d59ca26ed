//! A `lin-kv` process.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;

/// If something takes longer than this, it will never happen.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// This is long enough for a node to write something that it must not write.
pub(crate) const SILENCE: Duration = Duration::from_millis(300);

/// A `lin-kv` process. It is killed when this is dropped.
pub(crate) struct Process {
    child: Child,
    stdin: Option<ChildStdin>,
    stderr: Option<JoinHandle<String>>,
}

/// Starts `lin-kv` with pipes for all three of its streams.
pub(crate) fn spawn() -> Child {
    spawn_with(&[])
}

fn spawn_with(arguments: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_lin-kv"))
        // The tests wait for every answer, even on a very busy machine.
        .args(["--client-timeout-ms", "30000"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Returns a function that parses lines. If a line is not JSON, the test fails, because the thread panics and
/// the later replies are missing.
fn parsed(mut on_line: impl FnMut(Value)) -> impl FnMut(&str) {
    move |line| on_line(serde_json::from_str(line).unwrap())
}

impl Process {
    /// Starts a process with these arguments. `on_line` is called for each line that it writes, in a separate
    /// thread.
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

    /// Writes bytes unchanged.
    pub(crate) fn write(&mut self, bytes: &[u8]) {
        self.stdin.as_mut().unwrap().write_all(bytes).unwrap();
    }

    /// Writes a message as a line.
    pub(crate) fn send(&mut self, message: &Value) {
        self.write(format!("{message}\n").as_bytes());
    }

    /// Ends the input of the process, and waits until it has ended. Returns its log.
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
