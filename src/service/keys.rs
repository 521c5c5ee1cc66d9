//! [`Keys`] describes which part of a service's data a request touches. A replica uses it to find the
//! subscribers that an update affects, and to check the permissions of access tokens.

/// One key of a service, or all keys with a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys<'a> {
    /// Exactly this key.
    One(&'a str),
    /// All keys that begin with this text.
    Prefix(&'a str),
}

impl<'a> Keys<'a> {
    /// All data of the service.
    pub const ALL: Self = Self::Prefix("");

    /// Returns the text with which all of these keys begin.
    pub fn prefix(self) -> &'a str {
        match self {
            Self::One(text) | Self::Prefix(text) => text,
        }
    }

    /// Returns whether a key is among these keys.
    pub fn contains(self, key: &str) -> bool {
        match self {
            Self::One(own) => key == own,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }

    /// Returns the keys that are among both, or `None` if there is no such key.
    #[doc(hidden)]
    pub fn intersection(self, other: Self) -> Option<Self> {
        let includes = |outer: Self, inner: Self| match (outer, inner) {
            (Self::One(_), Self::Prefix(_)) => false,
            _ => outer.contains(inner.prefix()),
        };

        if includes(self, other) { Some(other) } else { includes(other, self).then_some(self) }
    }
}
