//! Compares values with a golden file. Each line has a name and hexadecimal bytes.
//!
//! A released program wrote the lines, so they never change. When a type changes, adapt the
//! values in the tests. For a new release, begin with an empty file: the failure shows its lines.

use std::collections::BTreeMap;
use std::fmt::Debug;

use crate::dynamo::quorum::Fault;
use crate::wire::peer::{Action, Batch, BatchReply, Op};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::wire::state::tests::golden;

pub(super) struct Frozen {
    unused: BTreeMap<&'static str, Bytes>,
    missing: Vec<String>,
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let (lines, has_failed) = (self.missing.join("\n"), std::thread::panicking());
        assert!(has_failed || lines.is_empty(), "missing lines:\n{lines}");
    }
}

/// Encodes a message as the peer and site listeners do.
pub(super) fn pack<T: Serialize>(value: &T) -> Bytes {
    rmp_serde::to_vec_named(value).unwrap().into()
}

pub(super) fn unpack<T: DeserializeOwned>(bytes: &Bytes) -> T {
    rmp_serde::from_slice(bytes).unwrap()
}

impl Frozen {
    pub(super) fn new(file: &'static str) -> Self {
        let lines = file.lines().map(|line| line.split_once(' ').unwrap());
        let unused: BTreeMap<_, _> = lines.map(|(name, hex)| (name, golden(hex))).collect();
        assert_eq!(unused.len(), file.lines().count(), "a name is repeated");
        Self {
            unused,
            missing: Vec::new(),
        }
    }

    /// Checks both directions of a message that serde encodes.
    pub(super) fn is<T: Serialize + DeserializeOwned + Debug>(&mut self, name: &str, value: &T) {
        self.is_encoded(name, value, pack, unpack);
    }

    /// Checks the lines `name-0`, `name-1` and so on.
    pub(super) fn are<T>(&mut self, name: &str, values: impl IntoIterator<Item = T>)
    where
        T: Serialize + DeserializeOwned + Debug,
    {
        self.are_encoded(name, values, pack, unpack);
    }

    /// Checks both directions of a message that has its own codec.
    pub(super) fn is_encoded<T: Debug>(
        &mut self,
        name: &str,
        value: &T,
        encode: impl Fn(&T) -> Bytes,
        decode: impl Fn(&Bytes) -> T,
    ) {
        let Some(bytes) = self.unused.remove(name) else {
            return self.missing.push(format!("{name} {:x}", encode(value)));
        };
        assert_eq!(encode(value), bytes, "encoding {name}");
        // Some messages lack `PartialEq`. The second encoding covers the data that `Debug` omits.
        let read = decode(&bytes);
        assert_eq!(format!("{read:?}"), format!("{value:?}"), "decoding {name}");
        assert_eq!(encode(&read), bytes, "encoding {name} again");
    }

    pub(super) fn are_encoded<T: Debug>(
        &mut self,
        name: &str,
        values: impl IntoIterator<Item = T>,
        encode: impl Fn(&T) -> Bytes,
        decode: impl Fn(&Bytes) -> T,
    ) {
        for (n, value) in values.into_iter().enumerate() {
            self.is_encoded(&format!("{name}-{n}"), &value, &encode, &decode);
        }
    }

    /// Removes the line of this name, or those that are numbered.
    pub(super) fn take(&mut self, name: &str) -> Vec<Bytes> {
        let is_named = |line: &str| {
            line == name
                || line
                    .rsplit_once('-')
                    .is_some_and(|it| it.0 == name && it.1.parse::<u8>().is_ok())
        };
        let lines = Vec::from_iter(
            self.unused
                .extract_if(.., |line, _| is_named(line))
                .map(|it| it.1),
        );
        assert!(!lines.is_empty(), "no line is named {name}");
        lines
    }

    /// Leaves out messages that this program neither sends nor gets.
    pub(super) fn are_gone(&mut self, names: &str) {
        names.split(' ').for_each(|name| drop(self.take(name)));
    }

    /// Checks that each of these batches is read as one operation that this program refuses.
    pub(super) fn are_refused(&mut self, name: &str) {
        for line in self.take(name) {
            assert!(matches!(
                &Batch::decode(&line).unwrap().ops[..],
                [Op {
                    action: Action::Refused,
                    ..
                }]
            ));
        }
    }

    /// Checks that each of these replies sends a write on to the next owner.
    pub(super) fn are_declined(&mut self, name: &str) {
        for line in self.take(name) {
            assert!(matches!(
                &BatchReply::decode(&line).unwrap().results[..],
                [Err(Fault::Unreachable)]
            ));
        }
    }

    /// Reads messages that have fields which this program ignores.
    pub(super) fn read<T: DeserializeOwned>(&mut self, name: &str) -> Vec<T> {
        self.take(name).iter().map(unpack).collect()
    }

    pub(super) fn assert_all_used(self) {
        assert!(self.unused.is_empty(), "unused: {:?}", self.unused.keys());
    }
}
