//! Copies an encoded value without most elements of its collections, so that [probes](super::probe) cost little.

use std::collections::BTreeSet;

use cbor4ii::core::{dec, major, marker, types::Array};

use super::{
    FORMAT,
    deserializer::{Deserializer, SHORT_END},
    digest::{text_hash, tuple_hash},
    error::Error,
    input::Input,
};

/// The heads of an array and a map that end with a break, and whose lengths therefore need not be known yet.
const OPEN_ARRAY: u8 = 0x9f;
const OPEN_MAP: u8 = 0xbf;

/// A collection of up to this size stays whole. It costs little, and a decoder may rely on its length, as with the months
/// of a year.
const WHOLE_BYTES_MAX: usize = 2 << 10;

/// Returns a copy of `encoded`, and the new positions of the items that start at the `wanted` positions.
///
/// A large collection keeps its first element, and those that contain a wanted item. Structs and tuples, which are
/// recognized by their [`field_names`](super::digest::field_names), stay whole.
pub(super) fn shorten(
    encoded: &[u8],
    wanted: &BTreeSet<usize>,
    fields: &BTreeSet<u64>,
) -> Result<(Vec<u8>, BTreeSet<usize>), Error> {
    let mut shortener = Shortener { encoded, wanted, fields, copy: vec![FORMAT], found: BTreeSet::new() };
    shortener.item(&mut Deserializer::new(Input::Slice(encoded))?)?;
    Ok((shortener.copy, shortener.found))
}

struct Shortener<'a> {
    encoded: &'a [u8],
    wanted: &'a BTreeSet<usize>,
    fields: &'a BTreeSet<u64>,
    copy: Vec<u8>,
    /// The positions in `copy` of the wanted items so far.
    found: BTreeSet<usize>,
}

impl Shortener<'_> {
    fn position(&self, items: &mut Deserializer<'_>) -> Result<usize, Error> {
        Ok(self.encoded.len() - items.bytes_left()?)
    }

    fn item(&mut self, items: &mut Deserializer<'_>) -> Result<(), Error> {
        let start = self.position(items)?;
        if self.wanted.contains(&start) {
            self.found.insert(self.copy.len());
        }
        match dec::if_major(items.peek()?) {
            major::ARRAY => {
                let length = Array::len(&mut Input::Slice(&self.encoded[start..]))?;
                let is_tuple = length.is_some_and(|length| self.fields.contains(&tuple_hash(length)));
                self.container(items, OPEN_ARRAY, |shortener, items| shortener.item(items).map(|()| is_tuple))
            }
            major::MAP => self.container(items, OPEN_MAP, Self::entry),
            _ => {
                items.skip()?;
                self.copy_since(start, items)
            }
        }
    }

    /// Copies a map entry, and returns whether it is a field.
    fn entry(&mut self, items: &mut Deserializer<'_>) -> Result<bool, Error> {
        let mut is_field = false;
        if dec::if_major(items.peek()?) == major::STRING {
            let start = self.position(items)?;
            is_field = self.fields.contains(&text_hash(items.text_bytes(&mut [0; SHORT_END])?));
            self.copy_since(start, items)?;
        } else {
            self.item(items)?;
        }
        self.item(items)?;
        Ok(is_field)
    }

    /// Copies an array or a map. `copy_element` returns whether the element must stay in any case.
    fn container(
        &mut self,
        items: &mut Deserializer<'_>,
        head: u8,
        copy_element: impl Fn(&mut Self, &mut Deserializer<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let original_start = self.position(items)?;
        let copy_start = self.copy.len();
        self.copy.push(head);
        let first = self.copy.len();
        items.for_each_element(|items| {
            let start = self.copy.len();
            let must_stay = copy_element(self, items)?;
            let is_wanted = self.found.last().is_some_and(|found| *found >= start);
            if !must_stay && !is_wanted && start != first {
                self.copy.truncate(start);
            }
            Ok(())
        })?;
        self.copy.push(marker::BREAK);
        let original = original_start..self.position(items)?;
        if original.len() <= WHOLE_BYTES_MAX {
            self.found.split_off(&copy_start);
            self.found.extend(self.wanted.range(original).map(|wanted| wanted - original_start + copy_start));
            self.copy.truncate(copy_start);
            self.copy_since(original_start, items)?;
        }
        Ok(())
    }

    fn copy_since(&mut self, start: usize, items: &mut Deserializer<'_>) -> Result<(), Error> {
        let end = self.position(items)?;
        self.copy.extend_from_slice(&self.encoded[start..end]);
        Ok(())
    }
}
