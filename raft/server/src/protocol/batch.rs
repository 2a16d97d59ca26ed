//! Batches of commands or reads that a client sends in one request.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error, SeqAccess, Visitor},
};

/// The maximum number of commands or reads in one request.
pub(crate) const BATCH_MAX: usize = 64;

/// The byte limit for a batch, and for the replies in one response. The first item may exceed it.
pub(crate) const BATCH_BYTES: usize = 64 << 10;

/// At least one and at most [`BATCH_MAX`] commands or reads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Batch<T>(pub(crate) Vec<T>);

/// Returns whether a client should send its `waiting` requests now, rather than wait for more requests or for
/// the next response. `bytes` is the size of the first waiting request.
///
/// A batch is due once `waiting` reaches a quarter of `in_flight`. A lone request therefore never waits, and
/// batches grow with load without a timer or an extra thread. This resembles Nagle's algorithm (RFC 896),
/// except that Nagle's keeps only one packet in flight.
pub(crate) const fn is_batch_due(waiting: usize, bytes: usize, in_flight: usize) -> bool {
    4 * waiting >= in_flight || waiting >= BATCH_MAX || waiting * bytes >= BATCH_BYTES
}

/// Returns how many leading items fit in a batch of `max_bytes`, given their `sizes`. The first item is
/// always included.
pub(crate) fn batch_len(sizes: impl Iterator<Item = usize>, max_bytes: usize) -> usize {
    let mut total = 0;
    let fits = |(position, size): &(usize, usize)| {
        total += size;
        *position == 0 || total <= max_bytes
    };
    sizes.take(BATCH_MAX).enumerate().take_while(fits).count()
}

/// Checks the length before decoding. Decoding into a plain `Vec` would allocate 32 times the message size
/// for a message full of empty commands.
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
    fn decode_rejects_empty_and_oversized_batches() {
        let is_decoded = |count| codec::decode::<Batch<u8>>(&codec::encode(&vec![0_u8; count])).is_ok();
        assert_eq!([0, 1, BATCH_MAX, BATCH_MAX + 1].map(is_decoded), [false, true, true, false]);
    }
}
