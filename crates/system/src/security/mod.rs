//! Authentication and encryption: the cluster secret for nodes, tokens for callers, and TLS. Files
//! are reloaded when they change, so credentials can be rotated while the node runs.
//!
//! The formats of the files, and the keys derived from a secret, must stay as released nodes expect
//! them.

use rustls::crypto::CryptoProvider;

pub mod certificate;
pub mod entrance;
pub mod peers;
pub mod permissions;
pub mod report;
pub mod secret;
pub mod stream;
pub mod tokens;
pub mod validity;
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
