//! Limits the nesting depth of values, because serde uses stack space for each level, and the number of containers in
//! a request, because a few bytes of input can make a container of hundreds of bytes.
//!
//! The limits are part of the format. If they depended on the size of a thread's stack or on the free memory, one server
//! would accept a command that another one cannot apply.

use super::error::{EncodingError, Error};

/// The number of non-empty maps in a request, not counting structs. A `BTreeMap` takes about 600 bytes.
const MAPS_MAX: u32 = 250_000;

/// The number of lists, maps and structs in a request that are read without their type. Serde buffers those inside `tag`,
/// `untagged` and `flatten`, and only then can maps be told from structs.
const UNTYPED_MAX: u32 = 1_250_000;

/// The two kinds of nesting, which are counted separately.
#[derive(Clone, Copy)]
pub(super) enum Level {
    /// An array or a map.
    Container,
    /// `Some`, or a newtype struct. These usually have no bytes of their own, so without a limit, a recursive
    /// type could descend forever without reading anything.
    Wrapper,
}

/// The two kinds of containers whose number is limited.
#[derive(Clone, Copy)]
pub(super) enum Counted {
    /// See [`MAPS_MAX`].
    Map,
    /// See [`UNTYPED_MAX`].
    Untyped,
}

/// What a value may still use.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The number of levels of each kind that may still be entered.
    levels: [u16; 2],
    /// The number of containers of each kind that may still follow, or `None` for any number.
    containers: Option<[u32; 2]>,
    is_too_deep: bool,
    is_too_complex: bool,
}

impl Limits {
    /// No effective limit, for values whose depth was already checked. No stack can hold this many levels.
    pub(super) const NONE: Self = Self { levels: [u16::MAX; 2], ..Self::VALUE };

    /// The limits for any value. The container limit matches `serde_json`'s. The wrapper limit allows one `Option` and
    /// one newtype per container.
    pub(super) const VALUE: Self =
        Self { levels: [128, 256], containers: None, is_too_deep: false, is_too_complex: false };

    pub(super) const QUERY: Self = Self { containers: Some([MAPS_MAX, UNTYPED_MAX]), ..Self::VALUE };

    /// The limits for a command that is not in the log yet. They leave room for the containers in which a
    /// state stores the command's data, because a state that is too deep cannot be snapshotted.
    pub(super) const NEW_COMMAND: Self = Self { levels: [100, 200], ..Self::QUERY };

    #[inline]
    pub(super) fn enter(&mut self, level: Level) -> Result<(), Error> {
        let left = &mut self.levels[level as usize];
        if *left == 0 {
            self.is_too_deep = true;
            return Err(EncodingError::TooDeep.into());
        }
        *left -= 1;
        Ok(())
    }

    #[inline]
    pub(super) fn leave(&mut self, level: Level) {
        self.levels[level as usize] += 1;
    }

    /// Counts one more container.
    #[inline]
    pub(super) fn count(&mut self, kind: Counted) -> Result<(), Error> {
        let Some(containers) = &mut self.containers else { return Ok(()) };
        let left = &mut containers[kind as usize];
        if *left == 0 {
            self.is_too_complex = true;
            return Err(EncodingError::TooComplex.into());
        }
        *left -= 1;
        Ok(())
    }

    /// Fails if a limit has ever been exceeded.
    pub(super) fn check(self) -> Result<(), Error> {
        if self.is_too_deep {
            Err(EncodingError::TooDeep.into())
        } else if self.is_too_complex {
            Err(EncodingError::TooComplex.into())
        } else {
            Ok(())
        }
    }
}
