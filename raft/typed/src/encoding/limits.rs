//! Limits the nesting depth of values, and the memory that a decoded request takes. Serde uses stack space for each
//! level of nesting, and one byte of input can decode to a struct of hundreds of bytes.
//!
//! The limits are part of the format. If they depended on the size of a thread's stack or on the free memory, one server
//! would accept a command that another one cannot apply.

use std::{any::type_name, mem};

use super::error::{EncodingError, Error};

/// The memory that a decoded request may take. It is estimated from the sizes of the types, without spare capacity and
/// without the text, which takes no more than it does in the encoding.
const MEMORY_BYTES_MAX: u32 = 320 << 20;

/// The number of non-empty maps in a request, not counting structs. [`MEMORY_BYTES_MAX`] alone would admit 440 MB of
/// small maps in a `serde_json::Value`, and would build that much before it refuses more.
const MAPS_MAX: u32 = 250_000;

/// The estimate for a non-empty map whose layout is unknown. One in a `serde_json::Value` takes over 600 bytes.
const MAP_BYTES: usize = 512;

/// The size of an item in the buffer that serde uses for `tag`, `untagged` and `flatten`. Elements of lists are free up
/// to this size, because each needs at least a byte of input.
pub(super) const BUFFER_ITEM_BYTES: usize = 32;

/// The number of lists, maps and structs in a request that are read without their type. Serde buffers those inside `tag`,
/// `untagged` and `flatten`, where the decoder cannot see what they become.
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

/// The amounts that are limited in a request.
#[derive(Clone, Copy)]
pub(super) enum Budget {
    /// See [`MEMORY_BYTES_MAX`].
    Memory,
    /// See [`MAPS_MAX`].
    Maps,
    /// See [`UNTYPED_MAX`].
    Untyped,
}

/// What a value may still use.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The number of levels of each kind that may still be entered.
    levels: [u16; 2],
    /// What is left of each [`Budget`], or `None` if there is no limit.
    pub(super) budgets: Option<[u32; 3]>,
    is_too_deep: bool,
    is_too_complex: bool,
}

impl Limits {
    /// No effective limit, for values whose depth was already checked. No stack can hold this many levels.
    pub(super) const NONE: Self = Self { levels: [u16::MAX; 2], ..Self::VALUE };

    /// The limits for any value. The container limit matches `serde_json`'s. The wrapper limit allows one `Option` and
    /// one newtype per container.
    pub(super) const VALUE: Self =
        Self { levels: [128, 256], budgets: None, is_too_deep: false, is_too_complex: false };

    pub(super) const QUERY: Self =
        Self { budgets: Some([MEMORY_BYTES_MAX, MAPS_MAX, UNTYPED_MAX]), ..Self::VALUE };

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

    #[inline]
    pub(super) fn charge(&mut self, budget: Budget, amount: usize) -> Result<(), Error> {
        let Some(budgets) = &mut self.budgets else { return Ok(()) };
        let left = &mut budgets[budget as usize];
        let Some(rest) = u32::try_from(amount).ok().and_then(|amount| left.checked_sub(amount)) else {
            self.is_too_complex = true;
            return Err(EncodingError::TooComplex.into());
        };
        *left = rest;
        Ok(())
    }

    /// Returns memory that was charged and is no longer in use.
    #[inline]
    pub(super) fn refund(&mut self, bytes: u32) {
        if let Some(budgets) = &mut self.budgets {
            budgets[Budget::Memory as usize] += bytes;
        }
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

/// Estimates the memory of a list, set or map while it is decoded.
pub(super) struct Collection {
    /// The number of elements that its first allocation holds.
    slots: usize,
    /// The number of further elements that were already charged.
    prepaid: usize,
    is_empty: bool,
}

impl Collection {
    #[inline]
    pub(super) fn of<T>() -> Self {
        let slots = match type_name::<T>() {
            name if name.starts_with("alloc::collections::btree::") => 11,
            name if name.starts_with("std::collections::hash::") => 4,
            _ => 1,
        };
        Self { slots, prepaid: 0, is_empty: true }
    }

    /// Returns whether the type is one of the standard library's maps or sets.
    pub(super) const fn is_standard(&self) -> bool {
        self.slots > 1
    }

    /// Returns the memory that the next element or map entry of this size adds. The first one pays for all that are
    /// known to follow, so that a request is refused before they are built.
    #[inline]
    pub(super) fn add(&mut self, bytes: usize, following: usize, is_map: bool) -> usize {
        if self.prepaid > 0 {
            self.prepaid -= 1;
            return 0;
        }
        let is_first = mem::take(&mut self.is_empty);
        let minimum = if is_first && self.is_standard() {
            self.slots * bytes
        } else if is_first && is_map {
            MAP_BYTES
        } else {
            0
        };
        self.prepaid = following.max((minimum / bytes.max(1)).saturating_sub(1));
        let elements = if bytes > BUFFER_ITEM_BYTES { following.saturating_add(1) } else { 0 };
        elements.saturating_mul(bytes).max(minimum)
    }
}
