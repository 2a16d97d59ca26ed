//! The bytes and names of the files of a log. `docs/disk-format.md` specifies them.

pub(crate) mod codec;
pub(crate) mod entry;
pub(crate) mod file_names;
pub(crate) mod record;
