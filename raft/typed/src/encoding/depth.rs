//! Limits the nesting depth of values, because serde uses stack space for each level.
//!
//! The limits are part of the format. If they depended on the size of a thread's stack, one server would
//! accept a command that another one cannot apply.

use super::error::{EncodingError, Error};

/// The two kinds of nesting, which are counted separately.
#[derive(Clone, Copy)]
pub(super) enum Level {
    /// An array or a map.
    Container,
    /// `Some`, or a newtype struct. These usually have no bytes of their own, so without a limit, a recursive
    /// type could descend forever without reading anything.
    Wrapper,
}

#[derive(Clone, Copy)]
pub(super) struct Depth {
    /// The number of levels of each kind that may still be entered.
    left: [u16; 2],
    was_exceeded: bool,
}

impl Depth {
    /// No effective limit, for values whose depth was already checked. No stack can hold this many levels.
    pub(super) const UNLIMITED: Self = Self { left: [u16::MAX; 2], was_exceeded: false };

    /// The limits for a command that is not in the log yet. They leave room for the containers in which a
    /// state stores the command's data, because a state that is too deep cannot be snapshotted. As in
    /// [`new`](Self::new), the wrapper limit is twice the container limit.
    pub(super) const NEW_COMMAND: Self = Self { left: [100, 200], was_exceeded: false };

    /// The container limit matches `serde_json`'s. The wrapper limit allows one `Option` and one newtype per
    /// container.
    pub(super) const fn new() -> Self {
        Self { left: [128, 256], was_exceeded: false }
    }

    #[inline]
    pub(super) fn enter(&mut self, level: Level) -> Result<(), Error> {
        let left = &mut self.left[level as usize];
        if *left == 0 {
            self.was_exceeded = true;
            return Err(EncodingError::TooDeep.into());
        }
        *left -= 1;
        Ok(())
    }

    #[inline]
    pub(super) fn leave(&mut self, level: Level) {
        self.left[level as usize] += 1;
    }

    /// Returns whether [`enter`](Self::enter) has ever failed.
    pub(super) const fn was_exceeded(self) -> bool {
        self.was_exceeded
    }
}
