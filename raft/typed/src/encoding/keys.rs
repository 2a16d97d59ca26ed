//! Finds the map keys that a type drops. A value is decoded and encoded again, and a key of the original encoding
//! **reappears** if the second encoding has it too.
//!
//! For `tag`, `untagged` and `flatten`, serde buffers items and decodes them from the buffer, so the deserializer cannot
//! see which ones are dropped. Only the second encoding shows that. Keys are counted per **path**, which is a key
//! together with the keys that enclose it. Array positions are not part of a path, because the order of a set is not
//! stable.
//!
//! The result depends only on the bytes and the type, so all servers running the same application version agree on it.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use cbor4ii::core::{
    dec, major, marker,
    types::{Bytes, Negative},
};

use super::{
    deserializer::{Deserializer, SHORT_END},
    digest::{mix, text_hash},
    error::Error,
    input::Input,
    residue::UNTYPED_TAG,
};

/// An error shows this many bytes of a key.
const SHOWN_KEY_BYTES_MAX: usize = 64;

/// The bits that each name has in a [`Path::site`], which therefore holds three.
const SITE_NAME_BITS: u32 = 21;

/// Stands for every key that is not a text string. Only text can name a field, so counting the others is enough.
const OTHER_KEY: &[u8] = b"*";

/// How much an item holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content {
    Null,
    /// Zero, `false`, an empty string, or a collection or struct of nothing but empty values and nulls.
    Empty,
    Data,
}

/// A map key and its value. The encoded value as a whole counts as a key too.
#[derive(Clone)]
pub(super) struct Key<'a> {
    pub(super) path: &'a Path<'a>,
    pub(super) content: Content,
    /// The positions of the map, the key and the value in the encoding. Positions are 0 in a stream.
    pub(super) map_start: usize,
    pub(super) start: usize,
    pub(super) value: Range<usize>,
    /// The sum of the hashes of the data in the value, except for data that has keys of its own. If a list has only
    /// empty elements, its length counts as data here.
    pub(super) data: u64,
    /// If the value is [empty](Content::Empty) but has keys, the least [`Path::name_hash`] among them. Here and in `data`,
    /// the containers that a [residue](super::residue) has around its items do not count.
    pub(super) inner_name: Option<u64>,
    /// The number of maps that the value consists of: itself, or the elements of its arrays.
    pub(super) maps: u32,
}

/// A map key, and the keys that enclose it.
pub(super) struct Path<'a> {
    /// `None` for the encoded value as a whole.
    parent: Option<&'a Self>,
    name: &'a [u8],
    pub(super) name_hash: u64,
    /// A hash of all the keys.
    pub(super) hash: u64,
    /// A hash of the innermost keys that are field names. The entries of a map share their sites, so the number of
    /// sites depends on the type, and not on the size of the value.
    pub(super) site: u64,
    /// Whether the innermost key is inside an item with the [`UNTYPED_TAG`].
    is_untyped: bool,
}

impl<'a> Path<'a> {
    /// Returns the innermost key. Errors show no others, which may be private keys of collections.
    pub(super) fn name(&self) -> Cow<'a, str> {
        String::from_utf8_lossy(&self.name[..self.name.len().min(SHOWN_KEY_BYTES_MAX)])
    }

    pub(super) fn is_top_level(&self) -> bool {
        self.parent.is_some_and(|parent| parent.parent.is_none())
    }

    /// Returns whether one of the keys is among `names`. A name with a leading dot matches only at the top level.
    pub(super) fn has_any(&self, names: &[&str]) -> bool {
        let Some(parent) = self.parent else { return false };
        let matches = |name: &&str| {
            *name == self.name() || (self.is_top_level() && name.strip_prefix('.') == Some(&self.name()))
        };
        names.iter().any(matches) || parent.has_any(names)
    }
}

#[inline]
pub(super) fn hash(first: u64, second: u64) -> u64 {
    mix::<false>(mix::<true>(first, 1), second)
}

/// How often each path occurs in an original encoding and in the second one.
#[derive(Default)]
pub(super) struct KeyCounts(BTreeMap<u64, PathCounts>);

#[derive(Default)]
struct PathCounts {
    /// The number of keys with each [`Content`].
    original: [u32; 3],
    reencoded: [u32; 3],
    /// The number of maps in the original that are at this path.
    maps: u32,
}

impl KeyCounts {
    pub(super) fn new(original: &[u8], reencoded: &[u8]) -> Result<Self, Error> {
        let mut counts = Self::default();
        for_each_key(reencoded, |key| counts.add_reencoded(key))?;
        for_each_key(original, |key| counts.add_original(key))?;
        Ok(counts)
    }

    pub(super) fn add_reencoded(&mut self, key: &Key<'_>) {
        self.0.entry(key.path.hash).or_default().reencoded[key.content as usize] += 1;
    }

    /// Counts a key of the original. The keys of the second encoding must have been added.
    pub(super) fn add_original(&mut self, key: &Key<'_>) {
        if let Some(counts) = self.0.get_mut(&key.path.hash) {
            counts.original[key.content as usize] += 1;
            counts.maps += key.maps;
        }
    }

    /// Returns whether `key` is not null, and some key with its path does not reappear.
    pub(super) fn is_missing(&self, key: &Key<'_>) -> bool {
        if key.content == Content::Null {
            return false;
        }
        let Some(counts) = self.0.get(&key.path.hash) else { return true };
        let [nulls, empty, data] = counts.original;
        // A null need not reappear. If it does, it must not stand in for an ignored key in another array element.
        let kept_nulls = nulls.min(counts.reencoded[Content::Null as usize]);
        kept_nulls + empty + data > counts.reencoded.iter().sum()
    }

    /// Returns whether `key` has data, and may be missing although its path has enough keys. The type may have ignored
    /// it in one array element, and added an empty default with the same name to another.
    pub(super) fn is_hidden(&self, key: &Key<'_>) -> bool {
        let Some(counts) = self.0.get(&key.path.hash) else { return false };
        let Some(parent) = key.path.parent.and_then(|parent| self.0.get(&parent.hash)) else { return false };
        let has_room_for_default = counts.original.iter().sum::<u32>() < parent.maps;
        key.content == Content::Data && has_room_for_default && self.shortfall(key).is_some()
    }

    /// Returns the outermost missing field on a `path` in a [residue](super::residue).
    pub(super) fn outermost_missing<'a>(&self, path: &'a Path<'a>) -> &'a Path<'a> {
        match path.parent {
            Some(parent) if path.is_untyped && !self.0.contains_key(&parent.hash) => {
                self.outermost_missing(parent)
            }
            Some(_) | None => path,
        }
    }

    /// Returns how many keys with the path and the [`Content`] of `key` reappear, unless all do.
    pub(super) fn shortfall(&self, key: &Key<'_>) -> Option<u32> {
        let Some(counts) = self.0.get(&key.path.hash) else { return Some(0) };
        let reappeared = counts.reencoded[key.content as usize];
        if reappeared < counts.original[key.content as usize] { Some(reappeared) } else { None }
    }
}

/// Calls `visit` for each key in `encoded`, after the keys inside its value.
pub(super) fn for_each_key(encoded: &[u8], visit: impl FnMut(&Key<'_>)) -> Result<(), Error> {
    for_each_key_by_site(Input::Slice(encoded), &BTreeSet::new(), visit)
}

/// Like [`for_each_key`], but derives each [`Path::site`] from these [`field_names`](super::digest::field_names). A
/// stream is a whole value, so all of its containers count for [`Key::inner_name`].
pub(super) fn for_each_key_by_site(
    input: Input<'_>,
    fields: &BTreeSet<u64>,
    mut visit: impl FnMut(&Key<'_>),
) -> Result<(), Error> {
    let length = if let Input::Slice(encoded) = input { encoded.len() } else { 0 };
    let root = Path { parent: None, name: &[], name_hash: 0, hash: 0, site: 0, is_untyped: false };
    let mut walk = Walk { length, fields, is_untyped: length == 0, visit: &mut visit };
    walk.value(&mut Deserializer::new(input)?, &root, 0, 0).map(drop)
}

struct Walk<'a> {
    /// The length of the encoding, or 0 for a stream.
    length: usize,
    fields: &'a BTreeSet<u64>,
    /// See [`Path::is_untyped`].
    is_untyped: bool,
    visit: &'a mut dyn FnMut(&Key<'_>),
}

/// What a [`Key`] records about its value.
struct Item {
    content: Content,
    data: u64,
    inner_name: Option<u64>,
    maps: u32,
}

impl Item {
    const EMPTY: Self = Self { content: Content::Empty, data: 0, inner_name: None, maps: 0 };

    fn add_name(&mut self, name: u64) {
        self.inner_name = Some(self.inner_name.unwrap_or(name).min(name));
    }
}

impl Walk<'_> {
    #[inline]
    fn position(&self, items: &mut Deserializer<'_>) -> Result<usize, Error> {
        Ok(self.length.saturating_sub(items.bytes_left()?))
    }

    #[inline]
    fn join<'a>(&self, map: &'a Path<'a>, name: &'a [u8]) -> Path<'a> {
        let name_hash = text_hash(name);
        let mut site = map.site;
        if self.fields.contains(&name_hash) {
            site = site << SITE_NAME_BITS | name_hash >> (u64::BITS - SITE_NAME_BITS);
        }
        let hash = hash(map.hash, name_hash);
        Path { parent: Some(map), name, name_hash, hash, site, is_untyped: self.is_untyped }
    }

    /// Reads the value of the key at `path`.
    fn value(
        &mut self,
        items: &mut Deserializer<'_>,
        path: &Path<'_>,
        map_start: usize,
        start: usize,
    ) -> Result<Content, Error> {
        let value_start = self.position(items)?;
        let Item { content, data, inner_name, maps } = self.item(items, path)?;
        let value = value_start..self.position(items)?;
        let inner_name = if content == Content::Empty { inner_name } else { None };
        (self.visit)(&Key { path, content, map_start, start, value, data, inner_name, maps });
        Ok(content)
    }

    fn item(&mut self, items: &mut Deserializer<'_>, path: &Path<'_>) -> Result<Item, Error> {
        match dec::if_major(items.peek()?) {
            major::ARRAY => self.array(items, path),
            major::MAP => self.map(items, path),
            major::TAG => {
                let was_untyped = self.is_untyped;
                self.is_untyped |= items.take_tag()? == u64::from(UNTYPED_TAG);
                let item = self.item(items, path)?;
                self.is_untyped = was_untyped;
                Ok(Item { content: item.content.max(Content::Empty), ..item })
            }
            _ => scalar(items),
        }
    }

    fn array(&mut self, items: &mut Deserializer<'_>, path: &Path<'_>) -> Result<Item, Error> {
        let mut whole = Item::EMPTY;
        let mut length = 0;
        items.for_each_element(|items| {
            let element = self.item(items, path)?;
            whole.content = whole.content.max(element.content);
            whole.data = whole.data.wrapping_add(element.data);
            whole.maps += element.maps;
            if let Some(name) = element.inner_name {
                whole.add_name(name);
            }
            length += 1;
            Ok(())
        })?;
        let has_only_length =
            whole.content == Content::Empty && whole.data == 0 && whole.inner_name.is_none();
        if self.is_untyped && length > 0 && has_only_length {
            whole.data = hash(major::ARRAY.into(), length);
        }
        Ok(whole)
    }

    fn map(&mut self, items: &mut Deserializer<'_>, map: &Path<'_>) -> Result<Item, Error> {
        let mut whole = Item { maps: 1, ..Item::EMPTY };
        let map_start = self.position(items)?;
        items.for_each_element(|items| {
            let start = self.position(items)?;
            let mut buffer = [0; SHORT_END];
            let name = if dec::if_major(items.peek()?) == major::STRING {
                items.text_bytes(&mut buffer)?
            } else {
                // The key may be a struct, which has fields of its own.
                self.item(items, &self.join(map, OTHER_KEY))?;
                OTHER_KEY.into()
            };
            let path = self.join(map, &name);
            whole.content = whole.content.max(self.value(items, &path, map_start, start)?);
            if self.is_untyped {
                whole.add_name(path.name_hash);
            }
            Ok(())
        })?;
        Ok(whole)
    }
}

/// Reads an item that contains no others.
fn scalar(items: &mut Deserializer<'_>) -> Result<Item, Error> {
    let first = items.peek()?;
    let major = dec::if_major(first);
    let (word, is_empty) = match (major, first) {
        (_, marker::NULL) => return items.skip().map(|()| Item { content: Content::Null, ..Item::EMPTY }),
        (major::UNSIGNED, _) => items.take::<u64>().map(|number| (number, number == 0))?,
        (major::NEGATIVE, _) => (items.take::<Negative<u64>>()?.0, false),
        (major::STRING, _) => {
            items.text_bytes(&mut [0; SHORT_END]).map(|text| (text_hash(&text), text.is_empty()))?
        }
        (major::BYTES, _) => {
            // Bytes are a list of numbers, which a type may also encode as an array.
            let Bytes::<Cow<'_, [u8]>>(bytes) = items.take()?;
            if !bytes.is_empty() && bytes.iter().all(|byte| *byte == 0) {
                return Ok(Item { data: hash(major::ARRAY.into(), bytes.len() as u64), ..Item::EMPTY });
            }
            (text_hash(&bytes), bytes.is_empty())
        }
        (_, marker::F32) => items.take::<f32>().map(|number| (number.to_bits().into(), number == 0.0))?,
        (_, marker::F64) => items.take::<f64>().map(|number| (number.to_bits(), number == 0.0))?,
        _ => items.skip().map(|()| (0, first == marker::FALSE))?,
    };
    if is_empty {
        return Ok(Item::EMPTY);
    }
    Ok(Item { content: Content::Data, data: hash(major.into(), word), ..Item::EMPTY })
}
