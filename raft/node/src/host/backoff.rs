//! Suspends an optimization of the main loop while it costs more time than it saves.
//!
//! Two optimizations rely on a guess: [spinning](super::receiver) guesses that an event is about to arrive, and the
//! [relay](super::relay) guesses that a call to the state machine will be quick.

/// The longest backoff, as a multiple of the break-even.
const LENGTH_MAX: u32 = 64;

/// Skips one chance to guess after a wrong guess, and four times as many after each further one, until guessing pays off again.
pub(super) struct GuessBackoff {
    /// How many right guesses save about as much time as a wrong one can cost.
    break_even: u32,
    /// The number of chances to skip after the last wrong guess.
    length: u32,
    remaining: u32,
    /// The number of right guesses since the last wrong one.
    right_guesses: u32,
}

impl GuessBackoff {
    pub(super) const fn new(break_even: u32) -> Self {
        Self { break_even, length: 0, remaining: 0, right_guesses: 0 }
    }

    /// Counts a chance to guess, and returns whether to take it.
    pub(super) const fn allows_guess(&mut self) -> bool {
        let is_over = self.remaining == 0;
        self.remaining = self.remaining.saturating_sub(1);
        is_over
    }

    pub(super) fn record(&mut self, was_right: bool) {
        if was_right {
            self.right_guesses = self.right_guesses.saturating_add(1);
            return;
        }
        let has_paid_off = self.right_guesses >= self.break_even;
        self.length = if has_paid_off { 1 } else { (4 * self.length).clamp(1, LENGTH_MAX * self.break_even) };
        self.remaining = self.length;
        self.right_guesses = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a wrong guess, and returns the number of chances that are then skipped.
    fn skipped(backoff: &mut GuessBackoff) -> usize {
        backoff.record(false);
        std::iter::repeat_with(|| backoff.allows_guess()).take_while(|is_allowed| !is_allowed).count()
    }

    #[test]
    fn backoff_grows_up_to_a_limit_until_guessing_pays_off() {
        let mut backoff = GuessBackoff::new(2);
        assert_eq!([(); 6].map(|()| skipped(&mut backoff)), [1, 4, 16, 64, 128, 128]);
        backoff.record(true);
        assert_eq!(skipped(&mut backoff), 128);
        backoff.record(true);
        backoff.record(true);
        assert_eq!([(); 2].map(|()| skipped(&mut backoff)), [1, 4]);
    }
}
