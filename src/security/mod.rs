//! Who may speak to whom. Nodes prove themselves by the cluster's secret, callers by tokens; TLS
//! keeps both from listeners. Files are read again when they change, so everything can be replaced
//! while the node runs.
//!
//! The formats of the files, and the keys derived from a secret, must stay as released nodes expect
//! them.

use rustls::crypto::CryptoProvider;

pub mod certificate;
pub mod entrance;
pub mod peers;
pub mod secret;
pub mod stream;
pub mod tokens;
pub mod watched;

/// The cryptography behind TLS.
#[expect(
    deprecated,
    reason = "the other library is C code that takes minutes to build; it would add key exchange \
              that resists quantum computers"
)]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
