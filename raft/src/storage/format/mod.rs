//! The bytes and names of the files of a log. `docs/disk-format.md` specifies them.

pub(crate) mod codec;
pub(crate) mod file_names;
pub(crate) mod frame;
pub(crate) mod frame_metadata;
pub(crate) mod index;
pub(crate) mod segment_header;
