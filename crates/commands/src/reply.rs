//! The answers to Redis clients.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use crate::dynamo::record::Score;
use crate::limits::REDIS_BUFFER_BYTES;

/// The version whose answers are matched. Clients choose their commands by it.
pub const REDIS_VERSION: &str = "7.0.15";

/// Begins the error for a write that Redis 7.0 would apply and Quorate never will. Some clients raise
/// no exception for `ERR`, so their programs would take such a write for done.
pub const UNSUPPORTED: &str = "UNSUPPORTED ";

/// An answer, in the types of RESP3. RESP2 has arrays in the place of sets and maps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RespReply {
    /// A short word, such as `OK`.
    Simple(&'static str),
    /// An error, beginning with its code.
    Error(Cow<'static, str>),
    /// A whole number.
    Integer(i64),
    /// A string of any bytes.
    Bulk(Bytes),
    /// Text for people: a verbatim string in RESP3.
    Text(String),
    /// No value.
    Null,
    /// A list.
    Array(Vec<RespReply>),
    /// A list without an order.
    Set(Vec<RespReply>),
    /// Names with their values.
    Map(Vec<(RespReply, RespReply)>),
    /// A list of pairs: nested in RESP3, flat in RESP2.
    Pairs(Vec<(RespReply, RespReply)>),
    /// A score: a string in RESP2.
    Double(Score),
    /// No list.
    NullArray,
    /// A message or the confirmation of a subscription: a list in RESP2.
    Push(Vec<RespReply>),
    /// Several answers to one command.
    Several(Vec<RespReply>),
    /// An answer that is encoded already.
    Encoded(Bytes),
    /// Keys with their results: a map in RESP3, and a list of pairs in RESP2.
    Keyed(Vec<(RespReply, RespReply)>),
    /// The answer to a pop, with the elements that return unless it is sent.
    Taken(Box<RespReply>, Arc<dyn HeldElements>),
    /// No answer. The connection closes after the earlier answers.
    HangUp,
}

/// The elements of a pop. They return to their list when this is dropped, unless they were confirmed.
pub trait HeldElements: Debug + Send + Sync {
    /// Notes that their client has them.
    fn confirm(&self);
}

impl PartialEq for dyn HeldElements {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self, other)
    }
}

impl Eq for dyn HeldElements {}

impl RespReply {
    /// The answer `OK`.
    pub const OK: Self = Self::Simple("OK");

    /// A constant string.
    pub fn word(text: &'static str) -> Self {
        Self::Bulk(text.into())
    }

    /// The answer to `TIME`: seconds and microseconds.
    pub fn time(micros: u64) -> Self {
        let parts = [micros / 1_000_000, micros % 1_000_000];
        Self::Array(parts.map(|part| Self::Bulk(part.to_string().into())).into())
    }

    /// Replaces an answer beyond the limit.
    pub fn too_large() -> Self {
        Self::error(format!(
            "ERR the command has run, but its reply exceeds {REDIS_BUFFER_BYTES} bytes: request \
             less at once"
        ))
    }

    /// Copies its strings, so that they do not keep the record alive that they are a part of.
    pub fn detach(&mut self) {
        match self {
            Self::Bulk(bytes) => *bytes = Bytes::copy_from_slice(bytes),
            Self::Array(items) | Self::Set(items) | Self::Push(items) | Self::Several(items) => {
                items.iter_mut().for_each(Self::detach);
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                for (name, value) in pairs {
                    name.detach();
                    value.detach();
                }
            }
            Self::Simple(_)
            | Self::Error(_)
            | Self::Integer(_)
            | Self::Text(_)
            | Self::Null
            | Self::Double(_)
            | Self::NullArray
            | Self::Taken(..)
            | Self::HangUp
            | Self::Encoded(_) => {}
        }
    }

    pub fn is_error(&self) -> bool {
        self.error_text().is_some()
    }

    /// The text of an error, which may be encoded already.
    pub fn error_text(&self) -> Option<&[u8]> {
        if let Self::Error(text) = self {
            Some(text.as_bytes())
        } else if let Self::Encoded(bytes) = self {
            bytes.strip_prefix(b"-").map(<[u8]>::trim_ascii_end)
        } else {
            None
        }
    }

    pub fn is_unsupported(&self) -> bool {
        (self.error_text()).is_some_and(|text| text.starts_with(UNSUPPORTED.as_bytes()))
    }

    /// Whether it is the error `TRYAGAIN`, which says that nothing was applied.
    pub fn is_try_again(&self) -> bool {
        (self.error_text()).is_some_and(|text| text.starts_with(b"TRYAGAIN "))
    }

    /// Whether it says that nothing was applied, for a reason that may soon pass.
    pub fn is_passing_refusal(&self) -> bool {
        self.is_try_again()
            || self
                .error_text()
                .is_some_and(|text| text.starts_with(b"LOADING "))
    }

    /// Replaces the code `ERR` by [`UNSUPPORTED`], if that applies.
    #[must_use]
    pub fn unsupported_if(self, applies: bool) -> Self {
        if let Self::Error(text) = &self
            && let Some(why) = text.strip_prefix("ERR ").filter(|_| applies)
        {
            return Self::error(format!("{UNSUPPORTED}{why}"));
        }
        self
    }

    /// An error. The text begins with its code, such as `ERR`.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }
}
