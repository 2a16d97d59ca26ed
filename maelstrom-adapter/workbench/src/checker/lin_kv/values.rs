//! Interns the JSON values in a history as small integers.

use std::collections::HashMap;

use serde_json::Value;

/// The ID of an interned JSON value. Within one [`Values`], equal values have equal IDs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ValueId(u32);

impl ValueId {
    /// JSON `null`, which can also be the result of reading a missing key.
    pub(crate) const NULL: Self = Self(0);
}

/// An intern table that maps between IDs and serialized values.
#[derive(Debug, Clone)]
pub(crate) struct Values {
    ids: HashMap<String, ValueId>,
    texts: Vec<String>,
}

impl Default for Values {
    fn default() -> Self {
        let null = Value::Null.to_string();
        Self { ids: HashMap::from([(null.clone(), ValueId::NULL)]), texts: vec![null] }
    }
}

impl Values {
    /// Returns the ID of `value`, assigning a new one on first use.
    pub(crate) fn intern(&mut self, value: &Value) -> ValueId {
        let text = value.to_string();
        if let Some(id) = self.ids.get(&text) {
            return *id;
        }
        // More than 2³² distinct values would not fit in memory, so IDs never collide.
        let id = ValueId(u32::try_from(self.texts.len()).unwrap_or(u32::MAX));
        self.texts.push(text.clone());
        self.ids.insert(text, id);
        id
    }

    /// Returns the value as compact JSON.
    #[must_use]
    pub(crate) fn text(&self, id: ValueId) -> &str {
        self.texts.get(id.0 as usize).map_or("?", String::as_str)
    }
}
