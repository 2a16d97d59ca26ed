//! Compares the map keys of an encoded value with those that it has after decoding and encoding it again.
//!
//! For `tag`, `untagged` and `flatten`, serde buffers items and decodes them from the buffer, so the deserializer cannot
//! see which ones are dropped. Only the second encoding shows that. Keys are counted per path. Array positions are not
//! part of a path, because the order of a set is not stable.
//!
//! The result depends only on the bytes and the type, so all servers running the same application version agree on it.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash},
    ops::Range,
};

use cbor4ii::core::{
    dec, major, marker,
    types::{Bytes, UncheckedStr},
};

use super::{deserializer::Deserializer, error::Error, input::Input, residue::UNTYPED_TAG};

/// An error shows this many of the innermost keys of a path, and this many bytes of each.
const SHOWN_KEYS_MAX: usize = 8;
const SHOWN_KEY_BYTES_MAX: usize = 64;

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
pub(super) struct Key<'a> {
    pub(super) path: &'a Path<'a>,
    pub(super) content: Content,
    /// The position of the value in the encoding.
    pub(super) value: Range<usize>,
    /// The sum of the hashes of the data in the value, except for data that has keys of its own.
    pub(super) data: u64,
    /// The number of maps that the value consists of: itself, or the elements of its arrays.
    maps: u32,
}

/// A map key, and the keys that enclose it.
pub(super) struct Path<'a> {
    /// `None` for the encoded value as a whole.
    pub(super) parent: Option<&'a Self>,
    name: &'a [u8],
    /// A hash of all the keys.
    pub(super) hash: u64,
    /// Whether the innermost key is inside an item with the [`UNTYPED_TAG`].
    is_untyped: bool,
}

impl<'a> Path<'a> {
    fn join(&'a self, name: &'a [u8], is_untyped: bool) -> Self {
        Self { parent: Some(self), name, hash: hash((self.hash, name)), is_untyped }
    }

    /// Returns the innermost key.
    pub(super) fn name(&self) -> Cow<'a, str> {
        String::from_utf8_lossy(&self.name[..self.name.len().min(SHOWN_KEY_BYTES_MAX)])
    }

    /// Returns whether one of the keys is among `names`.
    pub(super) fn has_any(&self, names: &[&str]) -> bool {
        let Some(parent) = self.parent else { return false };
        names.iter().any(|name| *name == self.name()) || parent.has_any(names)
    }

    /// Returns the keys, joined by dots.
    pub(super) fn text(&self) -> String {
        let mut names = Vec::new();
        let mut path = self;
        while let Some(parent) = path.parent
            && names.len() < SHOWN_KEYS_MAX
        {
            names.insert(0, path.name());
            path = parent;
        }
        names.join(".")
    }
}

pub(super) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

/// How often each path occurs in an original encoding and in the second one.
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
        let mut paths = BTreeMap::<u64, PathCounts>::new();
        for_each_key(reencoded, |key| {
            paths.entry(key.path.hash).or_default().reencoded[key.content as usize] += 1;
        })?;
        for_each_key(original, |key| {
            if let Some(counts) = paths.get_mut(&key.path.hash) {
                counts.original[key.content as usize] += 1;
                counts.maps += key.maps;
            }
        })?;
        Ok(Self(paths))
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
pub(super) fn for_each_key(encoded: &[u8], mut visit: impl FnMut(&Key<'_>)) -> Result<(), Error> {
    let root = Path { parent: None, name: &[], hash: 0, is_untyped: false };
    let mut walk = Walk { encoded, is_untyped: false, visit: &mut visit };
    walk.value(&mut Deserializer::new(Input::Slice(encoded))?, &root).map(drop)
}

struct Walk<'a> {
    encoded: &'a [u8],
    /// See [`Path::is_untyped`].
    is_untyped: bool,
    visit: &'a mut dyn FnMut(&Key<'_>),
}

/// What a [`Key`] records about its value.
struct Item {
    content: Content,
    data: u64,
    maps: u32,
}

impl Walk<'_> {
    fn position(&self, items: &mut Deserializer<'_>) -> Result<usize, Error> {
        Ok(self.encoded.len() - items.bytes_left()?)
    }

    /// Reads the value of the key at `path`.
    fn value(&mut self, items: &mut Deserializer<'_>, path: &Path<'_>) -> Result<Item, Error> {
        let start = self.position(items)?;
        let item = self.item(items, path)?;
        let end = self.position(items)?;
        (self.visit)(&Key {
            path,
            content: item.content,
            value: start..end,
            data: item.data,
            maps: item.maps,
        });
        Ok(item)
    }

    fn item(&mut self, items: &mut Deserializer<'_>, path: &Path<'_>) -> Result<Item, Error> {
        let mut whole = Item { content: Content::Empty, data: 0, maps: 0 };
        match dec::if_major(items.peek()?) {
            major::ARRAY => items.for_each_element(|items| {
                let element = self.item(items, path)?;
                whole.content = whole.content.max(element.content);
                whole.data = whole.data.wrapping_add(element.data);
                whole.maps += element.maps;
                Ok(())
            })?,
            major::MAP => {
                whole.maps = 1;
                items.for_each_element(|items| {
                    whole.content = whole.content.max(self.entry(items, path)?.content);
                    Ok(())
                })?;
            }
            major::TAG => {
                let was_untyped = self.is_untyped;
                self.is_untyped |= items.take_tag()? == u64::from(UNTYPED_TAG);
                whole = self.item(items, path)?;
                self.is_untyped = was_untyped;
                whole.content = whole.content.max(Content::Empty);
            }
            _ => {
                let start = self.position(items)?;
                whole.content = scalar(items)?;
                if whole.content == Content::Data {
                    whole.data = hash(&self.encoded[start..self.position(items)?]);
                }
            }
        }
        Ok(whole)
    }

    fn entry(&mut self, items: &mut Deserializer<'_>, map: &Path<'_>) -> Result<Item, Error> {
        let name = if dec::if_major(items.peek()?) == major::STRING {
            items.take::<UncheckedStr<Cow<'_, [u8]>>>()?.0
        } else {
            // The key may be a struct, which has fields of its own.
            self.item(items, &map.join(OTHER_KEY, self.is_untyped))?;
            OTHER_KEY.into()
        };
        self.value(items, &map.join(&name, self.is_untyped))
    }
}

/// Reads an item that contains no others.
fn scalar(items: &mut Deserializer<'_>) -> Result<Content, Error> {
    let first = items.peek()?;
    let is_empty = match (dec::if_major(first), first) {
        (_, marker::NULL) => return items.skip().map(|()| Content::Null),
        (major::UNSIGNED, _) => items.take::<u64>()? == 0,
        (major::STRING, _) => items.take::<UncheckedStr<Cow<'_, [u8]>>>()?.0.is_empty(),
        // Bytes are a collection of numbers, which a type may also encode as an array.
        (major::BYTES, _) => items.take::<Bytes<Cow<'_, [u8]>>>()?.0.iter().all(|byte| *byte == 0),
        (_, marker::F32) => items.take::<f32>()? == 0.0,
        (_, marker::F64) => items.take::<f64>()? == 0.0,
        _ => items.skip().map(|()| first == marker::FALSE)?,
    };
    Ok(if is_empty { Content::Empty } else { Content::Data })
}
