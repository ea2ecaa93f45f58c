//! What a node knows of its links to other sites. The store notes changed keys here, and the actors of
//! `sites` keep the rest.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::dynamo::key::Key;
use crate::dynamo::sites::{
    Compared, Envelope, LinkReport, Linking, Outbox, SiteBases, SiteName, SiteRevision, SiteStage,
};
use crate::security::peers::PeerIdentity;
use crate::wire::site::StoredLinks;

/// A call also breaks when only its node fails. Another node of the site has this long to answer the next one.
const DOUBT_TIME: Duration = Duration::from_secs(1);

/// Cheap to clone; the clones share their knowledge.
#[derive(Debug, Clone)]
pub struct SiteBoard {
    knowledge: Arc<Mutex<SiteKnowledge>>,
    started: Instant,
}

/// This node's site listener.
#[derive(Debug, Clone)]
pub struct SiteEntrance {
    /// Has the secrets of the link.
    pub identity: PeerIdentity,
    /// Where other sites reach it.
    pub address: String,
}

/// The state of a node's links to other sites, which the store shares with the actors of `sites`.
#[derive(Debug, Default)]
pub struct SiteKnowledge {
    pub entrance: Option<SiteEntrance>,
    /// Identifies this process.
    pub process_id: u64,
    pub stored: StoredLinks,
    /// The basis of the last survey. Until most members have answered one, this node may have an old
    /// fence, and neither makes nor takes calls.
    pub basis: Option<u64>,
    /// The site listeners of this site.
    pub addresses: Vec<String>,
    /// The highest floor that another site has for this one.
    pub floor: u64,
    /// Whether this node has changed a shared key since it last raised the site's revision.
    pub has_changes: bool,
    /// The one that all members have stored then.
    pub settled: Option<SiteRevision>,
    /// The latest revision of this site that another site has repeated.
    pub echo: Option<SiteRevision>,
    /// The latest generation of the other sites.
    pub generation: u32,
    /// The token of the clearing that this node has finished.
    pub cleared: Option<u64>,
    /// The number of its tombstones.
    pub tombstones: u64,
    pub links: BTreeMap<SiteName, SiteLinkState>,
}

/// The link to one site.
#[derive(Debug, Default)]
pub struct SiteLinkState {
    pub outbox: Outbox,
    pub bases: SiteBases,
    /// Wakes the sender.
    pub wake: Arc<Notify>,
    /// The site's stage and token, as it has last told them.
    pub remote: Option<(SiteStage, u64)>,
    /// The latest revision that the site has told.
    pub settled: Option<SiteRevision>,
    /// The end and the outcome of the last call.
    pub last_call: Option<(Instant, Result<(), LinkTrouble>)>,
    /// When a broken call has last taken the link down.
    broke_at: Option<Instant>,
    /// Chooses the address for the next call.
    pub turn: usize,
    pub round_trip: Option<Duration>,
    /// How far the site's time is ahead, in milliseconds.
    pub lead_ms: i64,
    /// Whether its expiry rules for shared keys differed, when it last told them.
    pub has_other_rules: bool,
    pub sent_bytes: u64,
    pub compared: Option<Compared>,
    /// See [`LinkReport::progress`].
    pub progress: (usize, usize),
}

/// Why a call to another site has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinkTrouble {
    /// Nothing was delivered.
    #[error("{0}")]
    Unreachable(String),
    /// The call may have been delivered.
    #[error("{0}")]
    Broken(String),
    #[error("{0}")]
    Refused(String),
}

impl Default for SiteBoard {
    fn default() -> Self {
        Self {
            knowledge: Arc::default(),
            started: Instant::now(),
        }
    }
}

impl SiteBoard {
    /// The knowledge. The store waits for this lock, so hold it briefly.
    pub fn lock(&self) -> MutexGuard<'_, SiteKnowledge> {
        self.knowledge
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Works on the link to a site.
    pub fn link<T>(&self, site: &SiteName, work: impl FnOnce(&mut SiteLinkState) -> T) -> T {
        work(self.lock().links.entry(site.clone()).or_default())
    }

    /// The time of the outboxes.
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Notes a key that this node is about to change, if it is shared.
    pub fn note(&self, linking: &Linking, key: &Key) {
        if linking.shares(key.as_bytes()) {
            let mut knowledge = self.lock();
            knowledge.has_changes = true;
            for site in linking.others() {
                let link = knowledge.links.entry(site.clone()).or_default();
                link.outbox.note(key, self.now());
                link.wake.notify_one();
            }
        }
    }

    /// Learns from a call or a reply of a site with the same list.
    pub fn heard(&self, linking: &Linking, envelope: &Envelope) {
        if envelope.to != linking.name || !linking.others().any(|site| *site == envelope.from) {
            return;
        }
        let is_same_list = envelope.list == linking.list.fingerprint();
        let mut knowledge = self.lock();
        knowledge.floor = knowledge
            .floor
            .max(if is_same_list { envelope.floor } else { 0 });
        if is_same_list {
            knowledge.generation = knowledge.generation.max(envelope.generation);
        }
        knowledge.echo = SiteRevision::latest([knowledge.echo, envelope.echo], linking.token);
        let link = knowledge.links.entry(envelope.from.clone()).or_default();
        link.settled = SiteRevision::latest([link.settled, envelope.settled], envelope.token);
        link.remote = is_same_list.then_some((envelope.stage, envelope.token));
    }

    /// The first other site that cannot confirm a removal now.
    pub fn away<'a>(&self, linking: &'a Linking) -> Option<&'a SiteName> {
        linking
            .others()
            .find(|site| !self.link(site, |link| link.confirms()))
    }
}

impl SiteLinkState {
    /// Notes the outcome of a call, and returns whether the link has gone up or down. A call that is
    /// late while others are answered says nothing about the link.
    pub fn note_call(&mut self, began: Instant, outcome: Result<(), LinkTrouble>) -> bool {
        let is_overtaken = matches!(self.last_call, Some((at, Ok(()))) if at > began);
        if matches!(outcome, Err(LinkTrouble::Broken(_))) && self.is_up() {
            if is_overtaken {
                return false;
            }
            self.broke_at = Some(Instant::now());
        }
        let is_up = outcome.is_ok();
        let before = self.last_call.replace((Instant::now(), outcome));
        before.is_none_or(|(_, before)| before.is_ok() != is_up)
    }

    /// Whether the last call was answered.
    pub fn is_up(&self) -> bool {
        matches!(self.last_call, Some((_, Ok(()))))
    }

    /// Whether the link is down, and more than the failure of one node speaks for that.
    pub fn is_away(&self) -> bool {
        !self.is_up() && self.broke_at.is_none_or(|it| it.elapsed() > DOUBT_TIME)
    }

    /// Whether the site answers, and has all shared keys.
    pub fn confirms(&self) -> bool {
        self.is_up() && self.remote.is_some_and(|(stage, _)| !stage.is_incomplete())
    }

    /// Why the last call failed.
    pub fn trouble(&self) -> Option<&LinkTrouble> {
        self.last_call.as_ref()?.1.as_ref().err()
    }

    /// The link as the other members see it.
    pub fn report(&self, now: Duration) -> LinkReport {
        LinkReport {
            compared: self.compared,
            progress: self.progress,
            lag: self.outbox.lag(now),
            backlog: self.outbox.backlog(),
            sent_bytes: self.sent_bytes,
            problem: self.trouble().map(ToString::to_string),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_late_call_takes_the_link_down_only_if_no_other_was_answered_meanwhile() {
        let late = || Err(LinkTrouble::Broken("no answer in time".to_owned()));
        let (mut link, began) = (SiteLinkState::default(), Instant::now());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(link.note_call(began, Ok(())));
        assert!(!link.note_call(began, late()) && link.is_up());
        assert!(link.note_call(Instant::now(), late()) && !link.is_up());
        assert!(!link.note_call(Instant::now(), late()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_site_is_away_only_if_no_node_answers_soon_after_a_broken_call() {
        let broken = || Err(LinkTrouble::Broken("connection reset".to_owned()));
        let mut link = SiteLinkState::default();
        assert!(link.is_away());
        link.note_call(Instant::now(), Ok(()));
        for is_away in [false, true] {
            link.note_call(Instant::now(), broken());
            tokio::time::advance(DOUBT_TIME).await;
            assert_eq!(link.is_away(), is_away);
        }
        link.note_call(Instant::now(), Ok(()));
        assert!(!link.is_away());
        link.note_call(Instant::now(), Err(LinkTrouble::Unreachable(String::new())));
        assert!(link.is_away());
    }
}
