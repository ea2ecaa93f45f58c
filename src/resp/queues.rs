//! What the ring refuses of lists and streams, and what a node does for the clients that wait on the shard.

use std::borrow::Cow;
use std::future::pending;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::database::Database;
use super::shard::UPGRADING;
use crate::actors::requests::request::Failure;
use crate::commands::arguments::{Parsed, fixed};
use crate::commands::failures::{failure_reply, shown};
use crate::commands::reply::RespReply;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::key::Key;
use crate::dynamo::ring::{DEFAULT_PREFIX, KeyTable};
use crate::text::{printable, quoted};

const NO_HOME: RespReply = fixed(
    "UNSUPPORTED sites share this list, so each of them would pop the same element; give its prefix a home with `quorate site home`",
);

pub(super) struct BlockedCount<'a>(&'a AtomicU64);

impl Drop for BlockedCount<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Database {
    /// Refuses a key that is not strong. `feature` says what needs that.
    pub(super) fn require_strong(&self, key: &Key, feature: &str) -> Parsed<()> {
        if self.is_known_as_strong(key)? {
            return Ok(());
        } else if self.server.view.load().key_table().upgrade.is_running() {
            return Err(UPGRADING);
        }
        Err(needs_strong_key(
            feature,
            key,
            self.number,
            self.server.view.load().key_table(),
        ))
    }

    /// A node without a ring does not know the rules yet, and refuses the command for now.
    fn is_known_as_strong(&self, key: &Key) -> Parsed<bool> {
        let ring = self.server.view.load().ring.clone();
        let ring = ring.ok_or_else(|| failure_reply(&Failure::NotServing))?;
        Ok(self.shard.is_some() && ring.key_table().in_force.is_strong(key.as_bytes()))
    }

    /// Checks that a key may have these commands on lists and streams. A pop becomes final.
    pub(super) fn admit_to_queue<'a>(
        &self,
        key: &Key,
        commands: &'a [KeyCommand],
    ) -> Parsed<Cow<'a, [KeyCommand]>> {
        let is_on_stream = |it: &KeyCommand| matches!(it, KeyCommand::Stream(_));
        let is_on_queue = |it: &&KeyCommand| is_on_stream(it) || matches!(it, KeyCommand::List(_));
        let count @ 1.. = commands.iter().filter(is_on_queue).count() else {
            return Ok(commands.into());
        };
        if commands.iter().any(is_on_stream) {
            self.require_strong(key, "streams")?;
        }
        (self.server.in_flight.sample()).note_queue(key.as_bytes(), count as u64);
        let mut commands = Cow::Borrowed(commands);
        if !commands.iter().any(KeyCommand::pops_list) {
            return Ok(commands);
        }
        let view = self.server.view.load();
        let mut lists = view.linking().into_iter().map(|it| &it.list);
        if lists.any(|it| it.shared.has(key.as_bytes()) && it.home_of(key.as_bytes()).is_none()) {
            return Err(NO_HOME);
        }
        self.node.noted_keys().note_pop(key);
        commands
            .to_mut()
            .iter_mut()
            .for_each(KeyCommand::make_final);
        Ok(commands)
    }

    /// Counts a blocked client until the result is dropped.
    pub(super) fn count_blocked(&self) -> BlockedCount<'_> {
        self.server.counts.blocked.fetch_add(1, Relaxed);
        BlockedCount(&self.server.counts.blocked)
    }

    /// Returns when the connection is closing, or the client's token has lost a grant.
    pub(super) async fn interruption(&self) -> RespReply {
        let revocation = async {
            let Some(tokens) = &self.server.tokens else {
                return pending().await;
            };
            loop {
                let reload = tokens.next_reload();
                if let Err(revoked) = self.check_token() {
                    return revoked;
                }
                reload.await;
            }
        };
        tokio::select! {
            biased;
            () = self.client.closing.notified() => RespReply::HangUp,
            revoked = revocation => revoked,
        }
    }
}

/// The refusal of a feature for a key of this database that is not strong.
fn needs_strong_key(feature: &str, key: &Key, database: u8, table: &KeyTable) -> RespReply {
    let exception = table
        .in_force
        .deciding(key.as_bytes())
        .filter(|it| !it.1 && it.0 != DEFAULT_PREFIX);
    let prefix = exception.map_or_else(
        || format!("redis/{database}/"),
        |it| quoted(&printable(it.0)),
    );
    RespReply::error(format!(
        "UNSUPPORTED {feature} need a strong key, and {} is ordinary: run `quorate strong set {prefix}`, or name a longer prefix that covers all keys of the queue",
        shown(key)
    ))
}
