//! A file system wrapper that records all modifications and can inject failures.
//!
//! Fsyncs are recorded but not executed. Unit tests cannot cut a real disk's power, so they cannot tell the
//! difference, and on a busy disk they would spend most of their time in fsync. The tests in
//! `tests/simulation/tests/durability` simulate power failures.

#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::panic,
    clippy::pedantic,
    clippy::unwrap_used,
    reason = "only tests use it"
)]

use std::{
    ffi::{OsStr, OsString},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use quorate_env::{File, FileSystem, LocalFileSystem, OpenMode};

/// Wraps the real file system by default. Clones share their records.
#[derive(Clone)]
pub struct Observed {
    files: Arc<dyn FileSystem>,
    inner: Arc<Mutex<Observations>>,
}

impl Default for Observed {
    fn default() -> Self {
        Self::new(Arc::new(LocalFileSystem))
    }
}

#[derive(Default)]
struct Observations {
    calls: Vec<String>,
    failures: Vec<Failure>,
    /// The current names of the open files.
    open: Vec<Weak<Mutex<PathBuf>>>,
    free_bytes: Option<u64>,
    /// The name of a file, and the number of a page in it.
    unreadable: Option<(OsString, u64)>,
    /// The errors for upcoming reads. The last one repeats indefinitely.
    read_errors: Vec<io::ErrorKind>,
}

struct Failure {
    /// The beginning of the call that fails.
    call: String,
    /// The error, or `None` for a panic.
    kind: Option<io::ErrorKind>,
    once: bool,
}

impl Observed {
    pub fn new(files: Arc<dyn FileSystem>) -> Self {
        Self { files, inner: Arc::default() }
    }

    /// Returns the changes since the last call of this method, as `verb file`.
    pub fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.inner.lock().calls)
    }

    /// Makes the next call fail that begins with `call`.
    pub fn fail_once(&self, call: &str, kind: io::ErrorKind) {
        self.inner.lock().failures.push(Failure { call: call.to_owned(), kind: Some(kind), once: true });
    }

    /// Makes the next call panic that begins with `call`.
    pub fn panic_once(&self, call: &str) {
        self.inner.lock().failures.push(Failure { call: call.to_owned(), kind: None, once: true });
    }

    /// Makes all calls fail that begin with `call`.
    pub fn fail_always(&self, call: &str, kind: io::ErrorKind) {
        self.inner.lock().failures.push(Failure { call: call.to_owned(), kind: Some(kind), once: false });
    }

    pub fn fail_no_more(&self) {
        self.inner.lock().failures.clear();
    }

    /// Makes a page fail like a bad sector: it cannot be read, and can only be written as a whole, which
    /// repairs it.
    pub fn make_unreadable(&self, name: &OsStr, page: u64) {
        self.inner.lock().unreadable = Some((name.to_owned(), page));
    }

    /// Makes the next reads fail with these errors, and all later ones with the last. Without any, reads work
    /// again.
    pub fn fail_reads(&self, errors: &[io::ErrorKind]) {
        self.inner.lock().read_errors = errors.to_vec();
    }

    /// Returns how many files were opened.
    pub fn opened(&self) -> usize {
        self.inner.lock().open.len()
    }

    /// Sets the free space that the disk reports from now on.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        self.inner.lock().free_bytes = Some(free_bytes);
    }

    fn record(&self, verb: &str, path: &Path) -> io::Result<()> {
        let call = format!("{verb} {}", path.file_name().map_or(".".into(), |name| name.to_string_lossy()));
        let mut inner = self.inner.lock();
        let fails = inner.failures.iter().position(|failure| call.starts_with(&failure.call));
        inner.calls.push(call);
        let Some(at) = fails else { return Ok(()) };
        let kind = inner.failures[at].kind;
        if inner.failures[at].once {
            inner.failures.remove(at);
        }
        drop(inner);
        match kind {
            Some(kind) => Err(kind.into()),
            None => panic!("told to panic"),
        }
    }
}

impl FileSystem for Observed {
    fn create_directories(&self, path: &Path) -> io::Result<()> {
        self.files.create_directories(path)
    }

    fn check_writable(&self, directory: &Path) -> io::Result<()> {
        self.record("check", directory)?;
        self.files.check_writable(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.files.list(directory)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        if mode == OpenMode::CreateNew {
            self.record("create", path)?;
        }
        let file = self.files.open(path, mode)?;
        let path = Arc::new(Mutex::new(path.to_owned()));
        self.inner.lock().open.push(Arc::downgrade(&path));
        Ok(Box::new(ObservedFile { file, path, observed: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.record("rename to", to)?;
        self.files.rename(from, to)?;
        for path in self.inner.lock().open.iter().filter_map(Weak::upgrade) {
            let mut path = path.lock();
            if *path == from {
                to.clone_into(&mut path);
            }
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.record("remove", path)?;
        self.files.remove(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        assert!(self.files.list(path).is_ok(), "{} is no directory", path.display());
        self.record("sync directory", Path::new("."))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.files.lock(path)
    }

    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let told = self.inner.lock().free_bytes;
        told.map_or_else(|| self.files.free_bytes(directory), Ok)
    }
}

struct ObservedFile {
    file: Box<dyn File>,
    path: Arc<Mutex<PathBuf>>,
    observed: Observed,
}

impl ObservedFile {
    fn record(&self, verb: &str) -> io::Result<()> {
        // The path must not stay locked, because `rename` locks it after the observations.
        let path = self.path.lock().clone();
        self.observed.record(verb, &path)
    }

    /// Returns how many of these bytes are in the unreadable page.
    fn unreadable_bytes(&self, offset: u64, length: usize) -> u64 {
        let unreadable = self.observed.inner.lock().unreadable.clone();
        let page = unreadable.filter(|(name, _)| self.path.lock().file_name() == Some(name));
        page.map_or(0, |(_, page)| {
            (offset + length as u64).min((page + 1) * 4096).saturating_sub(offset.max(page * 4096))
        })
    }
}

impl File for ObservedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        match &mut self.observed.inner.lock().read_errors {
            errors if errors.len() > 1 => return Err(errors.remove(0).into()),
            errors => errors.first().map_or(Ok(()), |last| Err(*last))?,
        }
        if self.unreadable_bytes(offset, buffer.len()) > 0 {
            return Err(io::Error::other("bad sector"));
        }
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.record("write")?;
        match self.unreadable_bytes(offset, bytes.len()) {
            0 => {}
            4096 => self.observed.inner.lock().unreadable = None,
            _ => return Err(io::Error::other("bad sector")),
        }
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.record("sync")
    }

    fn sync_all(&self) -> io::Result<()> {
        self.record("sync")
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.record("resize")?;
        self.file.set_size(size)
    }
}
