//! Records who has begun to delete many keys at once, whatever `--log-actions` says.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;
use slog::{Logger, info};

use super::action_log::KeyNames;
use super::request::Options;
use crate::actors::view::act_board::News;
use crate::actors::view::boards::NodeBoards;
use crate::clock::{Stamp, millis};
use crate::dynamo::key::Key;
use crate::text::counted;
use crate::wire::events::{ClusterEvent, EventGroup, PrivateText, Requester};
use crate::wire::rounds::FlushRecord;

/// A command that is about to delete all keys of a database or a prefix, or to restore them to an earlier state.
#[derive(Debug)]
pub struct FlushNotice<'a> {
    /// The command as a user would type it, without the key prefix.
    pub command: &'a str,
    /// The prefix that the user has given. It may be a whole key, so the log shows or hashes it like a key.
    pub prefix: Option<Key>,
    /// The prefix of the affected keys, which is reported to a following backup.
    pub within: &'a [u8],
    /// The number of keys that the command will change, if it has counted them.
    pub keys: Option<usize>,
    pub began: FlushBegin,
    pub from: Option<SocketAddr>,
    pub options: &'a Options,
}

/// The moment before a flush's first write.
#[derive(Debug, Clone, Copy)]
pub enum FlushBegin {
    Now,
    /// The shard's leader has told the cluster's time.
    At(u64),
    Ago(Duration),
}

/// Writes a log line and posts an event for each flush.
#[derive(Debug, Clone)]
pub struct FlushLog(pub Logger, pub KeyNames);

impl FlushLog {
    /// Logs a flush and posts it to `board`. It gets the cluster's time, which backups also use. The timestamp of the
    /// log line itself comes from this node's clock.
    pub fn record(&self, notice: &FlushNotice<'_>, boards: &NodeBoards) {
        let time = Stamp(match notice.began {
            FlushBegin::Now => boards.time().estimate(),
            FlushBegin::At(time) => time,
            FlushBegin::Ago(ago) => boards.time().estimate().saturating_sub(millis(ago) + 1),
        });
        let (Self(log, names), user) = (self, notice.options.user.as_deref());
        let address = notice.from.map(|it| it.ip().to_string());
        let prefix = notice.prefix.as_ref().map(|prefix| names.show(prefix));
        let (prefix, hash) = match names {
            KeyNames::Shown => (prefix, None),
            KeyNames::Hashed => (None, prefix),
        };
        let known = [
            ("user.name", user),
            ("client.ip", address.as_deref()),
            ("quorate.flush.prefix", prefix.as_deref()),
            ("quorate.flush.prefix_hash", hash.as_deref()),
        ];
        // An undo gets its own message, so that an operator who looks for the last flush does not confuse the two.
        let what = if notice.command == "undo" {
            "an undo"
        } else {
            "a flush"
        };
        info!(log, "{what} begins"; "event.action" => "flush", "quorate.flush.command" => notice.command,
            "quorate.flush.time" => %time, "trace.id" => notice.options.trace.as_str(), KnownFields(&known, notice.keys));
        let flush = FlushRecord {
            time_ms: time.0,
            command: notice.command.to_owned(),
            prefix: String::from_utf8_lossy(notice.within).into_owned(),
            token: user.map(str::to_owned),
        };
        let facts = json!({
            "at": time.to_string(),
            "command": notice.command,
            "prefix": prefix,
            "prefix_hash": hash,
            "keys": notice.keys,
            "token": user,
            "address": address,
        });
        let shown = prefix.or(hash.map(|hash| format!("(hash {hash})")));
        let private = notice.prefix.as_ref().map(|_| PrivateText {
            prefix: flush.prefix.clone(),
            text: notice.text(Some(&flush.prefix)),
        });
        let event = ClusterEvent {
            time_ms: time.0,
            by: Some(Requester {
                token: flush.token.clone(),
                address,
            }),
            private,
            ..ClusterEvent::new(EventGroup::Flush, "flush", notice.text(shown.as_deref()))
        };
        boards.acts().post(News::with(event, facts));
        boards.flushes().post(flush);
    }
}

impl FlushNotice<'_> {
    /// The text of the event, with the prefix in the given form.
    fn text(&self, prefix: Option<&str>) -> String {
        let keys = self.keys.map(|it| format!("for {}", counted(it, "key")));
        let parts = [Some(self.command), prefix, keys.as_deref()];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }
}

/// Optional log fields, and an optional number of keys. A field without a value is left out of the log line.
pub struct KnownFields<'a>(pub &'a [(&'static str, Option<&'a str>)], pub Option<usize>);

impl slog::KV for KnownFields<'_> {
    fn serialize(&self, _: &slog::Record<'_>, out: &mut dyn slog::Serializer) -> slog::Result {
        let mut known = self
            .0
            .iter()
            .filter_map(|(name, value)| Some((*name, (*value)?)));
        known.try_for_each(|(name, value)| out.emit_str(name, value))?;
        (self.1).map_or(Ok(()), |keys| out.emit_usize("quorate.keys.count", keys))
    }
}
