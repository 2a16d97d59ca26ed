//! Forwards messages to a logger on a background thread, so that a node's threads never block on logging.
//!
//! `slog-async` does the same, but its thread cannot be simulated and exits the first time a drain panics,
//! and dropping it hangs forever if the drain is blocked.

use std::{
    cell::Cell,
    collections::VecDeque,
    fmt, mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use slog::{
    BorrowedKV, Drain, KV, Key, Level, Logger, Never, OwnedKVList, Record, RecordLocation, RecordStatic,
    Serializer, SingleKV, o, warn,
};

use crate as env;
use crate::{
    Instant, PerProcess, per_thread,
    sync::{Condvar, IdleThreads, Mutex, unlocked},
    thread,
};

/// The maximum total size of the lines queued for one logger. Half is reserved for warnings and errors.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// Approximate memory overhead per line, excluding its text.
const LINE_BYTES: usize = 256;

/// A queue's thread exits after being idle this long, because a process may have thousands of loggers.
const IDLE: Duration = Duration::from_millis(100);

/// How long [`flush`] waits for a single line. `FLUSH_TIMEOUT` limits the total wait per logger.
const LINE_TIMEOUT: Duration = Duration::from_secs(1);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// The queues of this process whose threads are running.
static ACTIVE: PerProcess<Mutex<Vec<Arc<Queue>>>> = PerProcess::new();
static DROPPED: PerProcess<AtomicU64> = PerProcess::new();

per_thread! {
    /// The timestamp of the line this thread is forwarding, in milliseconds since the Unix epoch.
    static LOGGED_AT: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Wraps `logger` so that logging never blocks. See the [module documentation](super#logging-never-blocks).
///
/// `Server`, `Node`, the on-disk log and the transport already wrap their loggers. Use this for a
/// [`RawNode`](quorate_consensus::RawNode) or for logging from a state machine.
pub fn non_blocking(logger: Logger) -> Logger {
    counting_drops(logger, &Arc::default())
}

/// Like [`non_blocking`], but also increments `counter` for each dropped line.
pub fn counting_drops(logger: Logger, counter: &Arc<AtomicU64>) -> Logger {
    let least = AtomicUsize::new(least_level(&logger));
    let counter = Arc::clone(counter);
    let queue = Queue {
        logger,
        least,
        counter,
        state: Mutex::default(),
        has_line: IdleThreads::default(),
        changed: Condvar::new(),
    };
    Logger::root(QueueDrain(AssertUnwindSafe(Arc::new(queue))), o!())
}

/// Waits until all loggers in this process have written their [queued messages](super#logging-never-blocks).
/// Call this before [`std::process::exit`] if a server or node is still running.
///
/// Gives up on a logger that takes more than one second for a message or ten seconds in total. Later calls
/// skip that logger until it catches up.
pub fn flush() {
    // Flush twice: if a node was given a logger from `non_blocking`, its lines pass through two queues.
    for _ in 0..2 {
        let active = ACTIVE.get().lock().clone();
        for queue in &active {
            queue.flush();
        }
    }
}

/// Returns how many lines this process has dropped.
pub fn dropped_lines() -> u64 {
    DROPPED.get().load(Ordering::Relaxed)
}

/// Returns the timestamp of the message being written, in milliseconds since the Unix epoch.
pub(super) fn logged_at() -> u64 {
    LOGGED_AT.get().unwrap_or_else(env::unix_millis)
}

/// Returns the least severe level enabled for `logger` as a number, or 0 if none is enabled.
fn least_level(logger: &Logger) -> usize {
    let is_enabled = |level| Level::from_usize(level).is_some_and(|level| Drain::is_enabled(logger, level));
    let least = || (1..=Level::Trace.as_usize()).rfind(|level| is_enabled(*level)).unwrap_or(0);
    catch_unwind(AssertUnwindSafe(least)).unwrap_or(Level::Info.as_usize())
}

/// Drains must be unwind safe. This one is, because it never calls application code while holding its lock.
struct QueueDrain(AssertUnwindSafe<Arc<Queue>>);

struct Queue {
    logger: Logger,
    /// Cached result of [`least_level`]. Querying the logger could block, for example if its drain is behind
    /// a mutex.
    least: AtomicUsize,
    counter: Arc<AtomicU64>,
    state: Mutex<State>,
    has_line: IdleThreads,
    /// Notified after each line is written.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    /// Running totals of lines queued and written.
    added: u64,
    written: u64,
    /// The number of dropped lines that were not reported yet.
    dropped: u64,
    /// Whether the queue overflowed. Until it drains, it accepts only warnings and errors, so the log has one
    /// gap instead of many.
    is_overflowing: bool,
    /// Whether [`flush`] has given up since the queue was last empty.
    is_stalled: bool,
    has_thread: bool,
}

impl Drain for QueueDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, of_logger: &OwnedKVList) -> Result<(), Never> {
        if self.is_enabled(record.level()) {
            Queue::add(&self.0, Line::of(record, of_logger));
        }
        Ok(())
    }

    fn is_enabled(&self, level: Level) -> bool {
        level.as_usize() <= self.0.least.load(Ordering::Relaxed)
    }
}

impl Queue {
    fn add(self: &Arc<Self>, line: Line) {
        let mut state = self.state.lock();
        let room = match line.level {
            Level::Critical | Level::Error | Level::Warning => QUEUED_BYTES_MAX,
            Level::Info | Level::Debug | Level::Trace if state.is_overflowing => 0,
            Level::Info | Level::Debug | Level::Trace => QUEUED_BYTES_MAX / 2,
        };
        if state.lines.is_empty() || state.bytes + line.bytes() <= room {
            state.bytes += line.bytes();
            state.added += 1;
            state.lines.push_back(line);
            self.has_line.notify_one();
        } else {
            state.is_overflowing = true;
            self.on_dropped(&mut state);
        }
        if !state.has_thread {
            let own = Arc::clone(self);
            // If spawning fails, it is retried when the next line is logged.
            state.has_thread = thread::spawn("quorate-log", move || own.run()).is_ok();
            if state.has_thread {
                ACTIVE.get().lock().push(Arc::clone(self));
            }
        }
    }

    fn on_dropped(&self, state: &mut State) {
        state.dropped += 1;
        self.counter.fetch_add(1, Ordering::Relaxed);
        DROPPED.get().fetch_add(1, Ordering::Relaxed);
    }

    /// Writes queued lines until the idle timeout expires.
    fn run(self: &Arc<Self>) {
        let mut state = self.state.lock();
        while let Some(line) = state.lines.pop_front() {
            state.bytes -= line.bytes();
            if unlocked(&mut state, || catch_unwind(AssertUnwindSafe(|| line.write(&self.logger))).is_err()) {
                self.on_dropped(&mut state);
            }
            if state.lines.is_empty() {
                state.is_overflowing = false;
                let dropped = mem::take(&mut state.dropped);
                unlocked(&mut state, || self.on_caught_up(dropped));
                state.is_stalled = false;
            }
            state.written += 1;
            self.changed.notify_all();
            self.has_line.wait_while_for(&mut state, |state| state.lines.is_empty(), IDLE);
        }
        state.has_thread = false;
        state.lines = VecDeque::new();
        ACTIVE.get().lock().retain(|queue| !Arc::ptr_eq(queue, self));
    }

    fn on_caught_up(&self, dropped: u64) {
        LOGGED_AT.set(None);
        self.least.store(least_level(&self.logger), Ordering::Relaxed);
        if dropped > 0 {
            let _panic = catch_unwind(AssertUnwindSafe(|| {
                warn!(
                    self.logger,
                    "dropped {dropped} log lines because the logger blocked or panicked; check the process \
                     that reads the log output"
                );
            }));
        }
    }

    fn flush(&self) {
        let begin = Instant::now();
        let mut state = self.state.lock();
        let added = state.added;
        while state.written < added && !state.is_stalled {
            let written = state.written;
            self.changed.wait_while_for(&mut state, |state| state.written == written, LINE_TIMEOUT);
            state.is_stalled |= state.written == written || begin.elapsed() >= FLUSH_TIMEOUT;
        }
    }
}

/// An owned copy of a log record.
struct Line {
    unix_millis: u64,
    level: Level,
    location: RecordLocation,
    tag: String,
    message: String,
    pairs: OwnedPairs,
    of_logger: OwnedKVList,
}

impl Line {
    fn of(record: &Record<'_>, of_logger: &OwnedKVList) -> Self {
        let mut pairs = OwnedPairs::default();
        // If a value cannot be formatted, omit it and log the message anyway.
        let _shown = record.kv().serialize(record, &mut pairs);
        Self {
            unix_millis: env::unix_millis(),
            level: record.level(),
            location: *record.location(),
            tag: record.tag().to_owned(),
            message: record.msg().to_string(),
            pairs,
            of_logger: of_logger.clone(),
        }
    }

    fn bytes(&self) -> usize {
        LINE_BYTES + self.message.len() + self.pairs.text_bytes
    }

    fn write(self, logger: &Logger) {
        LOGGED_AT.set(Some(self.unix_millis));
        let head = RecordStatic { location: &self.location, tag: &self.tag, level: self.level };
        let message = format_args!("{}", self.message);
        let _infallible =
            Drain::log(logger, &Record::new(&head, &message, BorrowedKV(&self.pairs)), &self.of_logger);
    }
}

/// An owned copy of a record's key-value pairs. The integer types that the library logs are kept as numbers
/// for JSON drains.
#[derive(Default)]
struct OwnedPairs {
    pairs: Vec<Box<dyn KV + Send>>,
    text_bytes: usize,
}

impl Serializer for OwnedPairs {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        let text = value.to_string();
        self.text_bytes += text.len();
        self.pairs.push(Box::new(SingleKV(key, text)));
        Ok(())
    }

    fn emit_u64(&mut self, key: Key, value: u64) -> slog::Result {
        self.pairs.push(Box::new(SingleKV(key, value)));
        Ok(())
    }

    fn emit_usize(&mut self, key: Key, value: usize) -> slog::Result {
        self.emit_u64(key, value as u64)
    }
}

impl KV for OwnedPairs {
    fn serialize(&self, record: &Record<'_>, serializer: &mut dyn Serializer) -> slog::Result {
        self.pairs.iter().try_for_each(|pair| pair.serialize(record, serializer))
    }
}
