//! The encoding of the messages between callers and the leader. A message is a sequence of values in postcard's format,
//! which takes about half the instructions of MessagePack.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use postcard::ser_flavors::Flavor;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

/// A word that is kept may keep so many bytes of its command.
const SHARED_BYTES: usize = 256;

/// Unlike postcard's own outputs, it appends a string with one copy also in an unoptimised build.
struct MessageEnd<'a>(&'a mut Vec<u8>);

impl Flavor for MessageEnd<'_> {
    type Output = ();
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    fn finalize(self) -> Result<(), Infallible> {
        Ok(())
    }
}

#[expect(clippy::expect_used, reason = "these types always fit into a vector")]
pub(crate) fn append_value(message: &mut Vec<u8>, value: &impl Serialize) {
    postcard::serialize_with_flavor(value, MessageEnd(message)).expect("a value of postcard");
}

/// Passes each value of a message to `take`. Returns false at one that cannot be read.
pub(crate) fn read_values<T: DeserializeOwned>(
    mut message: &[u8],
    mut take: impl FnMut(T),
) -> bool {
    while !message.is_empty() {
        let Ok((value, rest)) = postcard::take_from_bytes(message) else {
            return false;
        };
        take(value);
        message = rest;
    }
    true
}

/// Serde's own way to an `Arc` allocates twice.
pub(crate) fn shared<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    input: D,
) -> Result<Arc<T>, D::Error> {
    T::deserialize(input).map(Arc::new)
}

/// The words of a short command share one block of memory, so that copies of them need none.
pub(crate) fn words<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Bytes>, D::Error> {
    let words = Vec::<&[u8]>::deserialize(input)?;
    if words.iter().map(|word| word.len()).sum::<usize>() > SHARED_BYTES {
        return Ok(words.into_iter().map(Bytes::copy_from_slice).collect());
    }
    let mut block = Bytes::from(words.concat());
    Ok(Vec::from_iter(
        words.iter().map(|word| block.split_to(word.len())),
    ))
}

/// Nests a value as MessagePack. Postcard cannot read a type that leaves out some of its fields.
pub(crate) mod nested {
    use bytes::Bytes;
    use serde::de::{DeserializeOwned, Error};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::effect::encoded;

    pub(crate) fn serialize<S: Serializer>(
        value: &impl Serialize,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(&encoded(value))
    }

    pub(crate) fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
        input: D,
    ) -> Result<T, D::Error> {
        rmp_serde::from_slice(&Bytes::deserialize(input)?).map_err(Error::custom)
    }
}
