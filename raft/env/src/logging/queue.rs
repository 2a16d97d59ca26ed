//! Passes messages to a logger on another thread, so that the threads of a node never wait for it.
//!
//! The crate `slog-async` does the same, but its thread cannot be simulated, it ends at the first panic of a
//! drain, and dropping it waits for a blocked drain for ever.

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

/// The size of all lines that may wait for one logger. Half of it is reserved for warnings and errors.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// About how much memory a line needs beside its text.
const LINE_BYTES: usize = 256;

/// The thread of a queue ends after this time without a line, because a process may have thousands of
/// loggers.
const IDLE: Duration = Duration::from_millis(100);

/// [`flush`] gives up on a logger that takes this long for one line, or for all of them.
const LINE_TIMEOUT: Duration = Duration::from_secs(1);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// The queues of this process whose threads are running.
static ACTIVE: PerProcess<Mutex<Vec<Arc<Queue>>>> = PerProcess::new();
static DROPPED: PerProcess<AtomicU64> = PerProcess::new();

per_thread! {
    /// When the line that this thread is passing on was logged, in milliseconds since 1970.
    static LOGGED_AT: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Returns a logger that never waits for `logger`: see [the module](super#logging-never-blocks).
///
/// A `Server`, a `Node`, a log on disk and a transport do this themselves. Use it for a
/// [`RawNode`](quorate_consensus::RawNode), or for messages of your state machine.
pub fn non_blocking(logger: Logger) -> Logger {
    counting_drops(logger, &Arc::default())
}

/// Like [`non_blocking`], and adds each dropped line to `counter`.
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

/// Waits until all loggers of this process have written the messages that [wait for
/// them](super#logging-never-blocks). Call this before [`std::process::exit`] if a server or a node is still
/// running.
///
/// It gives up on a logger that needs more than a second for one message, or ten seconds for all of them.
/// Later calls do not wait for that logger until it has caught up.
pub fn flush() {
    // A node may have been given a logger from `non_blocking`, so its lines pass through two queues.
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

/// Returns when the message that a drain is writing was logged, in milliseconds since 1970.
pub(super) fn logged_at() -> u64 {
    LOGGED_AT.get().unwrap_or_else(env::unix_millis)
}

/// Returns the number of the least severe level that `logger` wants, or 0 if it wants none.
fn least_level(logger: &Logger) -> usize {
    let is_enabled = |level| Level::from_usize(level).is_some_and(|level| Drain::is_enabled(logger, level));
    let least = || (1..=Level::Trace.as_usize()).rfind(|level| is_enabled(*level)).unwrap_or(0);
    catch_unwind(AssertUnwindSafe(least)).unwrap_or(Level::Info.as_usize())
}

/// Loggers must be unwind safe. This one is, because it calls no code of the user while it holds its lock.
struct QueueDrain(AssertUnwindSafe<Arc<Queue>>);

struct Queue {
    logger: Logger,
    /// A copy of [`least_level`]. Asking the logger could block, for example if its drain is in a mutex.
    least: AtomicUsize,
    counter: Arc<AtomicU64>,
    state: Mutex<State>,
    has_line: IdleThreads,
    /// Notified when a line was written.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    /// How many lines were added and written since the beginning.
    added: u64,
    written: u64,
    /// The number of dropped lines that were not reported yet.
    dropped: u64,
    /// Whether the queue was full. Until it is empty again, it takes only warnings and errors. So the log has
    /// one gap instead of many.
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
            // If there is no thread, the next line tries again.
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

    /// Writes lines until none has come for a while.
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
                    "dropped {dropped} log lines, because the logger was blocked or has panicked: check the program \
                     that reads the log"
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

/// A message that owns its data.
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

/// The key-value pairs of a message. The numbers that the library logs stay numbers, for drains that write
/// JSON.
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
