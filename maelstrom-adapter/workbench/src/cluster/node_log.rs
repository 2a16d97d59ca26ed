//! A node's log file, which holds its stderr, and the excerpt that is shown when the node fails.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

/// The end of the line that separates the output of two processes.
const RESTART_MARKER: &str = "restarted after a kill ---\n";

/// How much of the log is searched for panics. The whole file may be larger than memory.
const SEARCHED_BYTES_MAX: u64 = 4 << 20;

/// The maximum number of lines shown of a panic, and of the end of the log.
const LINES_MAX: usize = 20;

/// The number of bytes at which a line of the excerpt is truncated.
const LINE_BYTES_MAX: usize = 1000;

/// Opens the log for the node's process number `life`. The output of earlier processes is kept.
pub(crate) fn open(path: &Path, life: u64) -> io::Result<File> {
    let mut log = OpenOptions::new().create(true).append(true).open(path)?;
    if life > 1 {
        write!(log, "--- start {life}: {RESTART_MARKER}")?;
    }
    Ok(log)
}

/// Returns the log's path, and the lines that best explain why the node's current process failed.
pub(crate) fn describe(path: &Path) -> String {
    let excerpt = read_excerpt(path);
    let path = path.display();
    match excerpt {
        Ok(excerpt) if excerpt.is_empty() => format!("it wrote nothing to stderr ({path})"),
        Ok(excerpt) => format!("excerpt of its stderr ({path}):\n{excerpt}"),
        Err(error) => format!("cannot read its stderr ({path}): {error}"),
    }
}

/// Returns whether the node's current process has logged a panic.
pub(crate) fn has_panic(path: &Path) -> bool {
    read_excerpt(path).is_ok_and(|excerpt| excerpt.lines().any(starts_panic))
}

fn read_excerpt(path: &Path) -> io::Result<String> {
    let mut log = File::open(path)?;
    let start = log.metadata()?.len().saturating_sub(SEARCHED_BYTES_MAX);
    log.seek(SeekFrom::Start(start))?;
    let mut tail = Vec::new();
    log.take(SEARCHED_BYTES_MAX).read_to_end(&mut tail)?;
    Ok(excerpt(&String::from_utf8_lossy(&tail)))
}

/// Returns the first panic, the last panic and the last lines of the current process, without backtraces.
///
/// The first panic often causes the others, for example by poisoning a lock. However, the node may have
/// recovered from all but the last.
fn excerpt(log: &str) -> String {
    let current = log.rsplit_once(RESTART_MARKER).map_or(log, |(_, current)| current);
    let lines = without_backtraces(current);
    let mut shown: BTreeSet<usize> = (lines.len().saturating_sub(LINES_MAX)..lines.len()).collect();
    let first_panic = lines.iter().position(|line| starts_panic(line));
    let last_panic = lines.iter().rposition(|line| starts_panic(line));
    for start in [first_panic, last_panic].into_iter().flatten() {
        // Nothing marks the end of a panic's message, except the next panic.
        let following = lines[start + 1..].iter().take(LINES_MAX - 1).take_while(|line| !starts_panic(line));
        shown.extend(start..=start + following.count());
    }

    let mut excerpt = Vec::new();
    let mut next = 0;
    for number in shown {
        if number > next {
            excerpt.push("…".to_owned());
        }
        excerpt.push(truncated(lines[number]));
        next = number + 1;
    }
    excerpt.join("\n").trim_matches('\n').to_owned()
}

/// Returns the lines of `log`, except for the frames of Rust's backtraces.
fn without_backtraces(log: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut is_in_backtrace = false;
    for line in log.lines() {
        let is_frame = is_in_backtrace && line.starts_with(' ');
        is_in_backtrace = is_frame || line.eq_ignore_ascii_case("stack backtrace:");
        if !is_in_backtrace && !line.starts_with("note: Some details are omitted") {
            lines.push(line);
        }
    }
    lines
}

/// Returns whether `line` is the first of a panic in Rust or Go.
fn starts_panic(line: &str) -> bool {
    line.contains(" panicked at ") || line.starts_with("panic: ")
}

fn truncated(line: &str) -> String {
    if line.len() <= LINE_BYTES_MAX {
        return line.to_owned();
    }
    format!("{}…", &line[..line.floor_char_boundary(LINE_BYTES_MAX)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn panic(message: &str) -> String {
        format!("thread 'main' (7) panicked at src/main.rs:1:2:\n{message}\n")
    }

    #[test]
    fn backtrace_is_omitted_but_an_indented_message_is_not() {
        let panic = panic("values differ\n  left: 1\n   0: cause");
        let frames = "  10: 0x55 - node::main\n        at src/main.rs:1:2\n".repeat(500);
        let log = format!("started\n{panic}stack backtrace:\n{frames}stopping\n  bye\n");
        assert_eq!(excerpt(&log), format!("started\n{panic}stopping\n  bye"));
    }

    #[test]
    fn first_and_last_panic_are_shown_despite_later_output() {
        let noise = "tick\n".repeat(10_000);
        let log = [&panic("first"), &panic("second"), &panic("third"), "end\n"].join(&noise);
        let ticks = |count| "tick\n".repeat(count);
        let expected =
            format!("{}{}…\n{}{}…\n{}end", panic("first"), ticks(18), panic("third"), ticks(18), ticks(19));
        assert_eq!(excerpt(&log), expected);
    }

    #[test]
    fn first_panic_ends_where_the_second_starts() {
        let log = format!("{}{}", panic("first"), panic("again").repeat(50));
        assert_eq!(excerpt(&log), format!("{}…\n{}", panic("first"), panic("again").repeat(10).trim_end()));
    }

    #[test]
    fn go_panic_is_shown_above_its_frames() {
        let log =
            format!("panic: nil map\n\ngoroutine 1 [running]:\n{}", "main.f()\n\tmain.go:1\n".repeat(50));
        assert!(excerpt(&log).starts_with("panic: nil map\n"));
    }

    #[test]
    fn panic_of_an_earlier_process_is_not_shown() {
        let log = format!("{}--- start 2: {RESTART_MARKER}disk full\n", panic("recovered"));
        assert_eq!(excerpt(&log), "disk full");
    }

    #[test]
    fn long_line_is_truncated_between_characters() {
        assert_eq!(excerpt(&"€".repeat(400)), format!("{}…", "€".repeat(333)));
    }
}
