//! The log's on-disk format and file names, as specified in `docs/disk-format.md`.

pub(crate) mod codec;
pub(crate) mod entry;
pub(crate) mod file_names;
pub(crate) mod record;
