//! Finds out what another site has of a large set or map, so that only the rest travels.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::sender::{OutgoingKey, SendCause, SiteSender};
use crate::actors::view::off_worker::off_worker;
use crate::dynamo::key::Key;
use crate::dynamo::record::LARGE_BYTES;
use crate::dynamo::sites::{Envelope, RecordPatch};
use crate::dynamo::version::Context;
use crate::wire::site::{SiteAnswer, SiteCall, SiteQuestion};
use crate::wire::state::{
    decode_context, decode_state, decode_state_or_excerpt, encode_state, is_excerpt,
};

/// The maximum number of calls for one patch. Two suffice, unless the site changes the record meanwhile.
const PATCH_CALLS: usize = 4;

impl SiteSender {
    /// Guesses the base for the first attempt: the writes that the other site already has. The base is empty for a
    /// small record. Returns `None` if the site must be asked for the base.
    pub(super) fn guess_base(&self, key: &Key, cause: SendCause) -> Option<Context> {
        let records = &self.link.node.records;
        let Some(split) = records.head(key) else {
            return Some(Context::empty());
        };
        let guess = self.guess(key).filter(|_| cause == SendCause::Change)?;
        let changes = (records.large().changes()).since(key, &guess, &split.head.context);
        changes.and(Some(guess))
    }

    fn guess(&self, key: &Key) -> Option<Context> {
        (self.link.board()).link(&self.site, |link| link.bases.guess(key))
    }

    /// Asks the other site which writes of each key it has, and sets each key's base from the answer.
    pub(super) async fn ask_for_bases(&self, keys: &mut [OutgoingKey<'_>], cause: SendCause) {
        let named = self.contexts(keys.iter().map(|it| it.key)).await;
        let mut named = named.into_iter().flatten();
        for one in keys {
            let Some(base) = named.next() else {
                let guess = self
                    .guess(one.key)
                    .filter(|_| cause == SendCause::Difference);
                one.base = guess.unwrap_or_default();
                continue;
            };
            // If two records have the same writes and still differ, no excerpt can repair the difference.
            let needs_whole = cause == SendCause::Difference
                && (self.link.node.records.head(one.key)).is_some_and(|it| it.head.context == base);
            one.base = if needs_whole { Context::empty() } else { base };
        }
    }

    async fn contexts(&self, keys: impl Iterator<Item = &Key>) -> Option<Vec<Context>> {
        let keys: Vec<Bytes> = keys.map(|key| key.as_bytes().clone()).collect();
        if keys.is_empty() || !self.is_open() {
            return None;
        }
        let answer = self.link.ask(&self.site, SiteQuestion::Contexts(keys));
        let SiteAnswer::Contexts(contexts) = answer.await.ok()? else {
            return None;
        };
        contexts.iter().map(|it| decode_context(it).ok()).collect()
    }

    /// Sends a whole state as a patch, and adds the bytes to `sent`. Returns `None` if the state has not arrived, for
    /// example because the patch would be larger than half of the state.
    pub(super) async fn send_patch(
        &self,
        envelope: &Envelope,
        key: &Key,
        state: &Bytes,
        sent: &mut usize,
    ) -> Option<()> {
        if is_excerpt(state) {
            return None;
        }
        let encoded = state.clone();
        let whole = off_worker(true, move || decode_state(&encoded).ok()).await;
        let whole = Arc::new(whole.filter(|it| it.entries.items.len() > 1)?);
        let known = self.contexts([key].into_iter()).await?.pop();
        let known = known.filter(|it| !it.is_empty())?;
        let mut differing = BTreeSet::new();
        for _ in 0..PATCH_CALLS {
            let inputs = (whole.clone(), known.clone(), differing.clone());
            let (part, digests) = off_worker(true, move || {
                let patch = RecordPatch::of(&inputs.0, &inputs.1, &inputs.2);
                (encode_state(&patch.part), patch.digests)
            })
            .await;
            let bytes = part.len() + size_of_val(digests.as_slice());
            if *sent + bytes > state.len() / 2 {
                return None;
            }
            *sent += bytes;
            let question = SiteQuestion::Patch(key.as_bytes().clone(), part, digests);
            let answer = self.call(SiteCall(envelope.clone(), question), bytes);
            let SiteAnswer::Differing(buckets) = answer.await? else {
                return None;
            };
            if buckets.is_empty() {
                return Some(());
            }
            differing.extend(buckets);
        }
        None
    }

    /// Notes that the site has merged a state or an excerpt.
    pub(super) fn note_arrival(&self, key: &Key, state: &Bytes) {
        let context = if is_excerpt(state) {
            decode_state_or_excerpt(state).ok().map(|it| it.context)
        } else if state.len() >= LARGE_BYTES {
            decode_context(state).ok()
        } else {
            None
        };
        self.link.board().link(&self.site, |link| match &context {
            Some(context) => link.bases.note_arrival(key, context),
            None => link.bases.forget(key),
        });
    }
}
