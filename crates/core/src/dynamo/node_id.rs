//! A node's identity: its name, given by the operator, and its incarnation, made with its data.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Longest node name in bytes.
pub const MAX_NAME_BYTES: usize = 63;

/// A node's name: 1 to 63 of `A–Z a–z 0–9 . _ -`. Cheap to clone and to compare.
#[derive(Clone, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeId(Arc<NodeName>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NodeName {
    text: Box<str>,
    /// The last 16 bytes. No name has a zero byte, so they identify a shorter one.
    end: u128,
}

impl PartialEq for NodeId {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        let (own, other) = (&*self.0, &*other.0);
        own.end == other.end && (own.text.len() < size_of::<u128>() || own.text == other.text)
    }
}

impl Hash for NodeId {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.as_str().hash(hasher);
    }
}

/// The text is not a node name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidNodeId;

impl fmt::Display for InvalidNodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a node name must be 1 to 63 characters from A-Z a-z 0-9 . _ -")
    }
}

impl TryFrom<String> for NodeId {
    type Error = InvalidNodeId;

    fn try_from(name: String) -> Result<Self, InvalidNodeId> {
        Self::new(&name)
    }
}

impl From<NodeId> for String {
    fn from(id: NodeId) -> Self {
        id.as_str().to_owned()
    }
}

impl NodeId {
    /// Checks and wraps a name.
    pub fn new(name: &str) -> Result<Self, InvalidNodeId> {
        let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(plain) {
            let end = name
                .bytes()
                .fold(0, |end, byte| end << 8 | u128::from(byte));
            let text = name.into();
            Ok(Self(Arc::new(NodeName { text, end })))
        } else {
            Err(InvalidNodeId)
        }
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A random id, created with the data directory and replaced whenever the store may have been
/// rolled back. Two histories of a node that could diverge never share one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_any_length_compare_as_their_texts_do() {
        let names =
            (0..20).flat_map(|n| ["a", "b", "x"].map(|first| format!("{first}{}", "x".repeat(n))));
        for (a, b) in names
            .clone()
            .flat_map(|a| names.clone().map(move |b| (a.clone(), b)))
        {
            let [one, other] = [&a, &b].map(|it| NodeId::new(it).unwrap());
            assert_eq!(
                (one == other, one.cmp(&other)),
                (a == b, a.cmp(&b)),
                "{a} {b}"
            );
        }
    }

    #[test]
    fn names_are_short_and_plain() {
        for good in ["n1", "cart-3.eu_west", &"x".repeat(63)] {
            assert_eq!(NodeId::new(good).unwrap().as_str(), good);
        }
        for bad in ["", "a b", "ä", "a/b", &"x".repeat(64)] {
            assert_eq!(NodeId::new(bad), Err(InvalidNodeId), "{bad:?}");
        }
    }
}
