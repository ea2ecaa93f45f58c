//! Lets the callers of other sites reach this site's shard. Its leader keeps them to the shared keys.

use crate::actors::peers::duplex::Duplex;
use crate::actors::shard::handle::ShardHandle;
use crate::actors::sites::home_shards::SiteLineage;
use crate::actors::view::ring_view::RingView;
use crate::actors::view::site_board::SiteBoard;
use crate::dynamo::sites::{Envelope, SiteName};
use crate::security::peers::PeerKey;

/// Cheap to clone, and `Send`.
#[derive(Debug, Clone)]
pub struct GuestDoor {
    pub board: SiteBoard,
    pub view: RingView,
    pub shard: ShardHandle,
}

impl GuestDoor {
    /// Judges a link as any call of another site. Returns the test whether it may go on: a later change of a home does not
    /// end it, so that its requests get their answers.
    pub fn admit(
        &self,
        envelope: Envelope,
        key: PeerKey,
    ) -> Option<impl Fn() -> bool + Send + use<>> {
        let view = self.view.load();
        let (linking, mut knowledge) = (view.linking()?, self.board.lock());
        knowledge.basis?;
        knowledge.stored.fence.follow(linking);
        knowledge.stored.fence.admit(linking, &envelope).ok()?;
        let (identity, view) = (knowledge.entrance.clone()?.identity, self.view.clone());
        let lineage = SiteLineage::of(Some(linking), &envelope.from);
        let is_trusted = move || {
            identity.accepts_key(&key)
                && SiteLineage::of(view.load().linking(), &envelope.from) == lineage
        };
        is_trusted().then_some(is_trusted)
    }

    /// Connects a caller with the leader, until either closes the link or the leader changes.
    pub async fn serve(self, site: SiteName, duplex: Duplex) {
        let count = |bytes: usize| self.board.link(&site, |it| it.sent_bytes += bytes as u64);
        self.shard
            .serve_guest(duplex.excusing(|| true), count)
            .await;
    }
}
