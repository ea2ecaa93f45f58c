//! The hash that stands for a key in logs, findings and reports. It includes a secret, so a reader
//! cannot use it to confirm a guessed key. The secret belongs to the process, as its log does.

use std::hash::Hasher;
use std::sync::OnceLock;

use crate::dynamo::key::KeyHash;

/// Returns the current secret, which can change while the node runs.
type SecretSource = Box<dyn Fn() -> [u64; 2] + Send + Sync>;

static SECRET: OnceLock<SecretSource> = OnceLock::new();

/// Sets the source of the secret. Only the first call in a process has an effect.
pub fn hide_keys_with(secret: impl Fn() -> [u64; 2] + Send + Sync + 'static) {
    SECRET.get_or_init(|| Box::new(secret));
}

/// The hash to show for the key with this place on the ring.
pub fn secret_hash(place: KeyHash) -> u64 {
    let [first, second] = SECRET.get().map_or([0; 2], |secret| secret());
    #[expect(
        deprecated,
        reason = "its successor takes no key, and may change between releases"
    )]
    let mut hasher = std::hash::SipHasher::new_with_keys(first, second);
    hasher.write(&place.as_u64().to_be_bytes());
    hasher.finish()
}

/// [`secret_hash`] as 16 hexadecimal digits.
pub fn shown_hash(place: KeyHash) -> String {
    format!("{:016x}", secret_hash(place))
}
