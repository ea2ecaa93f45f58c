//! The commands by which a client controls the tracking of its cache, and the invalidations that it is shown.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use super::RespSession;
use crate::commands::arguments::{Parsed, SYNTAX, fixed, is};
use crate::commands::encoder::RespVersion;
use crate::commands::reply::RespReply;
use crate::dynamo::key::Key;
use crate::resp::client::{TrackedCommands, TrackingOptions, invalidation};
use crate::security::tokens::Grant;

impl RespSession {
    /// How its next command is tracked.
    pub(super) fn tracked(&self) -> Option<TrackedCommands> {
        let tracking = self
            .client
            .is_tracking
            .load(Relaxed)
            .then(|| self.client.state().tracking.clone())??;
        let are_cached = tracking
            .options
            .opts_in
            .is_none_or(|opts_in| opts_in == self.has_opted);
        Some(TrackedCommands {
            tracking,
            are_cached,
        })
    }

    /// `CLIENT TRACKING`.
    pub(super) fn set_tracking(&mut self, words: &[Bytes]) -> Parsed<RespReply> {
        let old = self.client.state().tracking.clone();
        let options = TrackingOptions::parse(words, old.as_ref().map(|it| &it.options))?;
        self.server.track(&self.client, self.caller(), options);
        self.has_opted = false;
        // Within a transaction the command cannot wait until the node follows the changes.
        if let Some(new) = self
            .client
            .state()
            .tracking
            .as_ref()
            .filter(|it| it.options.prefixes.is_some())
        {
            new.has_begun
                .fetch_or(self.latest.is_some_and(|it| it.name == "exec"), Relaxed);
        }
        Ok(RespReply::OK)
    }

    /// Ends the tracking. The target of a redirection outlives it, and would never hear of its keys again.
    pub(super) fn end_tracking(&mut self) {
        if let Some(TrackedCommands { tracking, .. }) = self.tracked() {
            if tracking.options.redirect.is_some() && tracking.has_begun.load(Relaxed) {
                self.server.tracker.invalidate_all_of(&tracking);
            }
            self.server.track(&self.client, None, None);
        }
        self.has_opted = false;
    }

    /// `CLIENT CACHING`.
    pub(super) fn opt(&mut self, word: &[u8]) -> Parsed<RespReply> {
        let tracked = self.tracked().ok_or(fixed(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"))?;
        let (opts_in, refusal) = match word {
            _ if is(word, "yes") => (
                true,
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ),
            _ if is(word, "no") => (
                false,
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            ),
            _ => return Err(SYNTAX),
        };
        if tracked.tracking.options.opts_in != Some(opts_in) {
            return Err(fixed(refusal));
        }
        self.has_opted = true;
        Ok(RespReply::OK)
    }

    /// `CLIENT TRACKINGINFO`.
    pub(super) fn tracking_info(&self) -> RespReply {
        let state = self.client.state();
        let tracking = state.tracking.as_deref();
        let flags: Vec<_> = tracking.map_or(vec!["off"], |it| {
            it.options
                .flags(self.has_opted)
                .chain(it.is_broken.load(Relaxed).then_some("broken_redirect"))
                .collect()
        });
        let prefixes = tracking
            .iter()
            .flat_map(|it| &it.options.prefixes)
            .flatten();
        let fields = [
            (
                "flags",
                RespReply::Set(flags.into_iter().map(RespReply::word).collect()),
            ),
            ("redirect", RespReply::Integer(state.redirect())),
            (
                "prefixes",
                RespReply::Array(prefixes.cloned().map(RespReply::Bulk).collect()),
            ),
        ];
        RespReply::Map(
            fields
                .map(|(name, value)| (RespReply::word(name), value))
                .into(),
        )
    }

    /// The next messages about its cache. A key that its token may not read is named only if this connection has read
    /// it. Otherwise the client must forget all keys. In RESP2 only a subscriber can get them.
    pub(in crate::resp) fn next_invalidations(&mut self) -> Vec<RespReply> {
        let is_known = self.authenticate_again();
        let stale = self.client.stale.take();
        let is_granted = |key: &Key| {
            is_known
                && self
                    .caller()
                    .is_none_or(|it| it.may(Grant::Read, key.as_bytes()))
        };
        let mut messages: Vec<_> = stale
            .iter()
            .map(|it| it.key.as_ref().filter(|key| it.is_own || is_granted(key)))
            .map(|key| invalidation(key, self.version))
            .collect();
        let broken = self.client.stale.broken_target.swap(0, Relaxed);
        if self.version == RespVersion::Three && broken > 0 {
            messages.push(RespReply::Push(vec![
                RespReply::word("tracking-redir-broken"),
                RespReply::Integer(broken.cast_signed()),
            ]));
        }
        messages.retain(|_| self.version == RespVersion::Three || self.client.is_subscriber());
        messages
    }
}
