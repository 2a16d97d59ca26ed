//! The commands or the reads that a client sends in one request.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error, SeqAccess, Visitor},
};

/// The maximum number of commands or reads in one request.
pub(crate) const BATCH_MAX: usize = 64;

/// The size of a batch in bytes, and of the replies in one response, unless the first one is larger.
pub(crate) const BATCH_BYTES: usize = 64 << 10;

/// At least one and at most [`BATCH_MAX`] commands or reads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Batch<T>(pub(crate) Vec<T>);

/// Returns whether a client sends the requests that are `waiting` now, or waits for more of them or for the
/// next response. `bytes` is the size of the first one.
///
/// They are sent when they add a quarter to those `in_flight`. So a lone request never waits, and batches
/// grow with the load, without a timer or a further thread. This is like Nagle's algorithm (RFC 896), which
/// keeps only one packet in flight.
pub(crate) const fn is_batch_due(waiting: usize, bytes: usize, in_flight: usize) -> bool {
    4 * waiting >= in_flight || waiting >= BATCH_MAX || waiting * bytes >= BATCH_BYTES
}

/// Returns how many of the first items with these sizes form a batch of at most `max_bytes`. The first one
/// always does.
pub(crate) fn batch_len(sizes: impl Iterator<Item = usize>, max_bytes: usize) -> usize {
    let mut total = 0;
    let fits = |(position, size): &(usize, usize)| {
        total += size;
        *position == 0 || total <= max_bytes
    };
    sizes.take(BATCH_MAX).enumerate().take_while(fits).count()
}

/// A `Vec` would decode a message of empty commands first, for which it needs 32 times the size of the
/// message.
impl<'de, T: Deserialize<'de>> Deserialize<'de> for Batch<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(BatchVisitor(PhantomData))
    }
}

struct BatchVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for BatchVisitor<T> {
    type Value = Batch<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from 1 to {BATCH_MAX} requests")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Batch<T>, A::Error> {
        let count = items.size_hint().unwrap_or_default();
        if !(1..=BATCH_MAX).contains(&count) {
            return Err(A::Error::invalid_length(count, &self));
        }
        let mut batch = Vec::with_capacity(count);
        while let Some(item) = items.next_element()? {
            batch.push(item);
        }
        Ok(Batch(batch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::codec;

    #[test]
    fn an_empty_batch_and_one_that_is_too_long_are_not_decoded() {
        let is_decoded = |count| codec::decode::<Batch<u8>>(&codec::encode(&vec![0_u8; count])).is_ok();
        assert_eq!([0, 1, BATCH_MAX, BATCH_MAX + 1].map(is_decoded), [false, true, true, false]);
    }
}
