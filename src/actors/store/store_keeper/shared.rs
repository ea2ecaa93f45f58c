//! What the store does for the keys that other sites share.

use actix::{Context, Handler, Message};

use super::StoreKeeper;
use super::batch::GroupCommit;
use crate::actors::view::deferred::Deferred;
use crate::actors::view::replica::DecideReply;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::merkle::LeafDigests;
use crate::dynamo::quorum::Fault;
use crate::dynamo::sites::{KeyUse, Linking};

/// Asks for the digests of a partition's shared keys; `None` if they are not built yet.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Option<LeafDigests>")]
pub struct GetShared(pub Partition);

impl GroupCommit<'_> {
    /// Whether the site discards the key before a new copy.
    pub(super) fn discards(&self, key: &Key) -> bool {
        self.view
            .linking()
            .is_some_and(|it| it.discards(key.as_bytes()))
    }

    /// Refuses a write that began before the key's home or the site's stage changed.
    pub(super) fn admit_in_site(&self, key: &Key) -> Result<(), Fault> {
        match self
            .view
            .linking()
            .map(|it| it.route(key.as_bytes(), KeyUse::Write))
        {
            None | Some(Ok(None)) => Ok(()),
            Some(Ok(Some(_)) | Err(_)) => Err(Fault::NotReady),
        }
    }

    /// Notes a decision before its commit, since other replicas may acknowledge it during the sync.
    pub(super) fn note_for_sites(&self, key: &Key, reply: &DecideReply) {
        if let Some(linking) = self.view.linking()
            && matches!(reply, DecideReply::Applied(_))
        {
            self.note_bases(linking, key);
            self.store.records.sites().note(linking, key);
        }
    }

    /// Notes the context that a large record had before a decision. The links to other sites guess their bases from it.
    fn note_bases(&self, linking: &Linking, key: &Key) {
        let entry = self.entries.get(key);
        let entry = entry.filter(|it| it.record.has_rows() && linking.shares(key.as_bytes()));
        let Some((after, writer)) = entry.map(|it| it.record.history()) else {
            return;
        };
        let records = &self.store.records;
        let before = writer.and_then(|writer| {
            let changes = records.large().changes();
            changes.before_write(key, after, writer).cloned()
        });
        for site in linking.others() {
            records.sites().link(site, |link| {
                link.bases.note_decision(key, before.as_ref(), after);
            });
        }
    }
}

impl Handler<GetShared> for StoreKeeper {
    type Result = Deferred<Option<LeafDigests>>;

    fn handle(&mut self, GetShared(partition): GetShared, ctx: &mut Context<Self>) -> Self::Result {
        let view = self.view.load();
        if let Some(linking) = view.linking() {
            self.store.tree.share(&linking.list.shared);
            self.schedule_digest_scan(ctx);
        }
        self.show_digests(move |tree| view.linking().and_then(|_| tree.shared(partition)))
    }
}
