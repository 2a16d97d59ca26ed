//! An optional server address.

use serde::{Deserialize, Serialize};

/// The address at which peers reach a server, if any. In files, messages and string conversions, an empty
/// string means no address.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct OptionalAddress(pub(crate) Option<String>);

impl OptionalAddress {
    pub(crate) const NONE: Self = Self(None);

    pub(crate) fn get(&self) -> Option<&str> {
        self.0.as_deref()
    }

    pub(crate) fn is(&self, address: &str) -> bool {
        self.get() == Some(address)
    }
}

impl From<String> for OptionalAddress {
    fn from(text: String) -> Self {
        if text.is_empty() { Self::NONE } else { Self(Some(text)) }
    }
}

impl From<&str> for OptionalAddress {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<OptionalAddress> for String {
    fn from(address: OptionalAddress) -> Self {
        address.0.unwrap_or_default()
    }
}
