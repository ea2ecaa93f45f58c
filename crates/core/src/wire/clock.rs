//! The clock token: a client's causal context for one key. Every answer carries one, and a write
//! sends it back.
//!
//! Base64 of compact JSON, so that `base64 -d` shows it. A MAC under a key derived from the cluster
//! secret covers the text and the key's bytes: a token is trusted if it is, letter for letter, one
//! that this cluster has made for this key, and refused otherwise.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::state::request_out;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::ring::ClusterId;
use crate::dynamo::version::{Clock, Context, Dot, Reason, Remembered, RequestId, WriterId};
use crate::limits::MAX_TOKEN_BYTES;
use crate::text::hex_digits;

const VERSION: u8 = 1;
const KEY_LABEL: &[u8] = b"quorate clock token 1";
const MAC_OPENS: &str = ",\"mac\":\"";
const MAC_CLOSES: &str = "\"}";
const MAC_HEX_DIGITS: usize = 32;

/// Makes and checks the tokens of one cluster.
#[derive(Clone)]
pub struct ClockCodec {
    /// One for each secret; the first signs.
    keyed: Vec<Hmac<Sha256>>,
    cluster: ClusterId,
}

/// Why a text is not a clock that this cluster made for this key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClockError {
    /// Longer than [`MAX_TOKEN_BYTES`].
    #[error("it is too long")]
    TooLong,
    /// Not canonical base64 in the standard alphabet, with padding.
    #[error("it is not valid base64; send it exactly as received")]
    NotBase64,
    /// The decoded text does not have a clock's fields.
    #[error("its content is malformed")]
    NotAClock,
    /// It names another key.
    #[error("it belongs to another key")]
    OtherKey,
    /// It names another cluster.
    #[error("it belongs to another cluster")]
    OtherCluster,
    /// The MAC does not fit the text.
    #[error("it was not issued by this cluster, or has been altered")]
    Forged,
}

/// The content of a token, not yet verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClockClaims {
    /// The format's version.
    #[serde(rename = "v")]
    pub version: u8,
    /// All of a writer's writes up to a number.
    pub vector: BTreeMap<WriterName, u64>,
    /// A writer's single writes beyond that.
    pub cloud: BTreeMap<WriterName, Vec<u64>>,
    /// The requests of those writes of which there may be another attempt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<RequestClaim>,
    /// The `ETag` of the counter, set or map from which the clock was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etag: Option<Hex64>,
    /// The hash of the key, 16 hex digits.
    pub key: Hex64,
    /// The cluster's id, 16 hex digits.
    pub cluster: Hex64,
    mac: String,
}

/// A write's writer and number, why its request is remembered, and the request: its id and its
/// fingerprint, 48 hex digits.
pub type RequestClaim = (WriterName, u64, Reason, String);

/// An [`WriterId`] as text: `<incarnation, 16 hex digits>.<ordinal>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "&str", into = "String")]
pub struct WriterName(pub WriterId);

/// A number as text: 16 lower-case hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "&str", into = "String")]
pub struct Hex64(pub u64);

impl ClockCodec {
    /// Derives a MAC key from each cluster secret, of any length. The first one signs.
    pub fn new(secrets: &[impl AsRef<[u8]>], cluster: ClusterId) -> Self {
        let of = |secret: &[u8]| {
            let root = keyed(Sha256::digest(secret).into());
            let derived = root.chain_update(KEY_LABEL).finalize().into_bytes();
            keyed(derived.into())
        };
        Self {
            keyed: secrets.iter().map(|secret| of(secret.as_ref())).collect(),
            cluster,
        }
    }

    /// The cluster whose clocks it makes.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The token for a client that has seen these writes of this key. If it would be too long for
    /// [`decode`](Self::decode), it covers only a part of them.
    ///
    /// # Panics
    /// If the codec was made without a secret.
    #[expect(clippy::expect_used, reason = "a node always has a secret")]
    pub fn encode(&self, key: &Key, clock: &Clock) -> String {
        let mut text = claims_text(clock, key, self.cluster);
        let mac = mac(self.keyed.first().expect("a secret"), &text, key);
        text.extend_from_slice(MAC_OPENS.as_bytes());
        text.extend_from_slice(&mac);
        text.extend_from_slice(MAC_CLOSES.as_bytes());
        let token = STANDARD.encode(text);
        if token.len() <= MAX_TOKEN_BYTES {
            return token;
        }
        let mut shorter = clock.clone();
        shorter.shorten(clock.seen.entries() / 2, &[]);
        self.encode(key, &shorter)
    }

    /// Verifies a token for this key, and returns its clock.
    pub fn decode(&self, key: &Key, token: &str) -> Result<Clock, ClockError> {
        let text = open(token)?;
        let (covered, shown) = split(&text).ok_or(ClockError::NotAClock)?;
        let claims = parse(&text)?;
        if claims.cluster.0 != self.cluster.0 {
            return Err(ClockError::OtherCluster);
        }
        if claims.key.0 != key.hash().as_u64() {
            return Err(ClockError::OtherKey);
        }
        let signed = |keyed| bool::from(mac(keyed, covered, key).ct_eq(shown));
        let genuine = self.keyed.iter().any(signed);
        let clock = claims.clock().filter(|_| genuine);
        clock.ok_or(ClockError::Forged)
    }
}

/// The first half of the MAC, in hex digits.
fn mac(keyed: &Hmac<Sha256>, claims: &[u8], key: &Key) -> [u8; MAC_HEX_DIGITS] {
    // JSON text holds no NUL byte, so the two parts cannot be cut in another place.
    let mac = keyed.clone().chain_update(claims).chain_update([0]);
    let whole = mac.chain_update(key.as_bytes()).finalize().into_bytes();
    let mut digits = [0; MAC_HEX_DIGITS];
    let parts = digits.as_chunks_mut().0.iter_mut();
    for (part, bytes) in parts.zip(whole.as_chunks().0) {
        *part = hex_digits(u64::from_be_bytes(*bytes));
    }
    digits
}

/// The JSON of [`ClockClaims`] up to its MAC. Every answer has a clock, so it is written directly.
fn claims_text(clock: &Clock, key: &Key, cluster: ClusterId) -> Vec<u8> {
    let mut text = ClaimsText(Vec::with_capacity(384));
    text.raw("{\"v\":").number(VERSION.into());
    let vector = clock.seen.vector();
    text.raw(",\"vector\":{")
        .each(vector, |text, &(writer, n)| {
            text.writer(writer).raw(":").number(n);
        });
    let cloud = clock.seen.cloud().chunk_by(|a, b| a.writer == b.writer);
    let cloud = cloud.filter_map(|dots| Some((dots.first()?.writer, dots)));
    text.raw("},\"cloud\":{")
        .each(cloud, |text, (writer, dots)| {
            let text = text.writer(writer).raw(":[");
            text.each(dots, |text, dot| text.number(dot.n)).raw("]");
        });
    text.raw("}");
    if !clock.remembered.is_empty() {
        let text = text.raw(",\"requests\":[");
        text.each(&clock.remembered, ClaimsText::request).raw("]");
    }
    if let Some(tag) = clock.tag {
        text.raw(",\"etag\":\"").raw(hex_digits(tag)).raw("\"");
    }
    text.raw(",\"key\":\"").raw(hex_digits(key.hash().as_u64()));
    text.raw("\",\"cluster\":\"")
        .raw(hex_digits(cluster.0))
        .raw("\"");
    text.0
}

struct ClaimsText(Vec<u8>);

impl ClaimsText {
    fn raw(&mut self, text: impl AsRef<[u8]>) -> &mut Self {
        self.0.extend_from_slice(text.as_ref());
        self
    }

    fn number(&mut self, number: u64) {
        self.raw(itoa::Buffer::new().format(number));
    }

    fn writer(&mut self, writer: WriterId) -> &mut Self {
        self.raw("\"").raw(hex_digits(writer.incarnation.0));
        self.raw(".").number(writer.ordinal);
        self.raw("\"")
    }

    fn request(&mut self, named: &Remembered) {
        let Dot { writer, n } = named.dot;
        self.raw("[").writer(writer).raw(",").number(n);
        let reason = serde_json::to_vec(&named.reason).unwrap_or_default();
        self.raw(",").raw(reason).raw(",\"");
        self.raw(request_out(named.request).map(hex_digits).as_flattened());
        self.raw("\"]");
    }

    /// Writes items with commas between them.
    fn each<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) -> &mut Self {
        for (at, item) in items.into_iter().enumerate() {
            write(if at == 0 { self } else { self.raw(",") }, item);
        }
        self
    }
}

impl ClockClaims {
    /// The clock that they describe; `None` if a request is malformed.
    fn clock(self) -> Option<Clock> {
        let cloud = self
            .cloud
            .into_iter()
            .flat_map(|(WriterName(writer), all)| {
                let dot = move |n| Dot { writer, n };
                all.into_iter().map(dot)
            });
        let vector = self.vector.into_iter().map(|(name, n)| (name.0, n));
        let request = |(WriterName(writer), n, reason, text): RequestClaim| {
            let (id, fingerprint) = text.split_at_checked(32)?;
            let request = RequestId {
                id: u128::from_str_radix(id, 16).ok()?,
                fingerprint: u64::from_str_radix(fingerprint, 16).ok()?,
            };
            let dot = Dot { writer, n };
            Some(Remembered {
                dot,
                reason,
                request,
            })
        };
        Some(Clock {
            tag: self.etag.map(|Hex64(tag)| tag),
            seen: Context::from_parts(vector.collect(), cloud.collect()),
            remembered: self
                .requests
                .into_iter()
                .map(request)
                .collect::<Option<_>>()?,
        })
    }
}

impl fmt::Debug for ClockCodec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClockCodec")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

/// Decodes a token for display, without verifying it.
pub fn describe(token: &str) -> Result<ClockClaims, ClockError> {
    parse(&open(token)?)
}

fn keyed(key: [u8; 32]) -> Hmac<Sha256> {
    // HMAC fills a short key up with zeros itself.
    let mut block = [0; 64];
    for (to, from) in block.iter_mut().zip(key) {
        *to = from;
    }
    Hmac::new(&block.into())
}

fn open(token: &str) -> Result<Vec<u8>, ClockError> {
    if token.len() > MAX_TOKEN_BYTES {
        return Err(ClockError::TooLong);
    }
    match STANDARD.decode(token) {
        Ok(text) => Ok(text),
        Err(_not_base64) => Err(ClockError::NotBase64),
    }
}

/// The text that the MAC covers, and the MAC.
fn split(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = text.strip_suffix(MAC_CLOSES.as_bytes())?;
    let (rest, mac) = rest.split_at_checked(rest.len().checked_sub(MAC_HEX_DIGITS)?)?;
    Some((rest.strip_suffix(MAC_OPENS.as_bytes())?, mac))
}

fn parse(text: &[u8]) -> Result<ClockClaims, ClockError> {
    match serde_json::from_slice::<ClockClaims>(text) {
        Ok(claims) if claims.version == VERSION => Ok(claims),
        Ok(_) | Err(_) => Err(ClockError::NotAClock),
    }
}

impl fmt::Display for WriterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0.incarnation, self.0.ordinal)
    }
}

impl fmt::Display for Hex64 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl From<WriterName> for String {
    fn from(name: WriterName) -> Self {
        name.to_string()
    }
}

impl From<Hex64> for String {
    fn from(number: Hex64) -> Self {
        number.to_string()
    }
}

impl TryFrom<&str> for WriterName {
    type Error = ClockError;

    fn try_from(text: &str) -> Result<Self, ClockError> {
        let (incarnation, ordinal) = text.split_once('.').ok_or(ClockError::NotAClock)?;
        let Hex64(incarnation) = incarnation.try_into()?;
        let plain = ordinal.bytes().all(|b| b.is_ascii_digit());
        let ordinal = ordinal.parse().ok().filter(|_| plain);
        Ok(Self(WriterId {
            incarnation: Incarnation(incarnation),
            ordinal: ordinal.ok_or(ClockError::NotAClock)?,
        }))
    }
}

impl TryFrom<&str> for Hex64 {
    type Error = ClockError;

    fn try_from(text: &str) -> Result<Self, ClockError> {
        let plain = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        let number = u64::from_str_radix(text, 16).ok();
        let number = number.filter(|_| text.len() == 16 && text.bytes().all(plain));
        number.map(Self).ok_or(ClockError::NotAClock)
    }
}

#[cfg(test)]
mod tests;
