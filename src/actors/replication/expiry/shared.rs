//! Expired values that other sites share. Each site confirms one by its own time, and only if most of its
//! owners hold exactly the same record. So a renewal anywhere stops the removal.
//!
//! A strong key expires only in its home, whose holder judges it.

use std::collections::BTreeMap;

use super::Expiry;
use crate::actors::sites::link::SiteLink;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Strength;
use crate::dynamo::sites::KeyUse;
use crate::wire::site::{OwnerQuestion, SiteAnswer, SiteQuestion};

/// The delay before a site that has not confirmed is asked again, in milliseconds.
const RETRY_MS: u64 = 5_000;

impl Expiry {
    /// Whether this site may remove the key's values now.
    pub(super) fn may_remove(&self, partition: Partition, key: &Key) -> bool {
        let view = self.0.view.load();
        let Some(linking) = view.linking().filter(|it| it.shares(key.as_bytes())) else {
            return true;
        };
        let strength = (view.ring.as_ref()).map(|ring| ring.strength(key.as_bytes()));
        if let Some(strength) = strength.filter(|it| *it != Strength::Ordinary) {
            if strength.is_pending() || !linking.opening.is_empty() {
                self.retry_later(partition);
            }
            return linking.route(key.as_bytes(), KeyUse::Write) == Ok(None);
        }
        let may_remove = linking.leads() && self.0.records.sites().away(linking).is_none();
        if !may_remove && linking.list.sites.first() == Some(&linking.name) {
            self.retry_later(partition);
        }
        may_remove
    }

    fn retry_later(&self, partition: Partition) {
        let later = self.0.boards.time().estimate() + RETRY_MS;
        self.0.records.next_expiry().note(partition, [later]);
    }

    /// Returns the digests of the shared records that all sites confirm, and drops the others from `due`.
    pub(super) async fn ask_sites(
        &self,
        link: &SiteLink,
        partition: Partition,
        due: &mut Vec<(u64, Key)>,
    ) -> BTreeMap<Key, u64> {
        let view = self.0.view.load();
        let Some(linking) = view.linking() else {
            return BTreeMap::new();
        };
        let shared = due.iter().filter(|(_, key)| linking.shares(key.as_bytes()));
        let shared: Vec<_> = shared
            .map(|(end, key)| (key.clone(), self.0.records.digest(key), *end))
            .collect();
        if shared.is_empty() {
            return BTreeMap::new();
        }
        let asked = shared
            .iter()
            .map(|(key, digest, end)| (key.as_bytes().clone(), *digest, *end));
        let question =
            SiteQuestion::Owner(partition.number(), OwnerQuestion::Expired(asked.collect()));
        let answers = link.ask_all(linking, &question).await;
        let is_confirmed = |place: &usize| {
            let confirms = |(_, answer): &(_, SiteAnswer)| matches!(answer, SiteAnswer::Differing(all) if !all.contains(place));
            answers
                .as_ref()
                .is_ok_and(|answers| answers.iter().all(confirms))
        };
        let (asked, confirmed) = (
            shared.len(),
            shared
                .into_iter()
                .enumerate()
                .filter(|(place, _)| is_confirmed(place)),
        );
        let confirmed: BTreeMap<Key, u64> = confirmed
            .map(|(_, (key, digest, _))| (key, digest))
            .collect();
        if confirmed.len() < asked {
            self.retry_later(partition);
        }
        due.retain(|(_, key)| confirmed.contains_key(key) || !linking.shares(key.as_bytes()));
        confirmed
    }

    /// For each key, whether this site confirms that its record has this digest, and has expired.
    pub async fn confirm(
        &self,
        partition: Partition,
        due: &[(u64, Key)],
        digests: &[u64],
    ) -> Result<Vec<bool>, Fault> {
        let view = self.0.view.load();
        let ring = view.ring.as_deref().ok_or(Fault::NotOwner)?;
        // The time is judged first: no renewal is decided after it.
        let has_expired: Vec<bool> = due
            .iter()
            .map(|(end, _)| self.has_expired(ring, partition, (*end, 0)))
            .collect();
        let unknown = self.learn_renewals(ring, partition, due).await?;
        let is_equal = due.iter().zip(digests).map(|((_, key), digest)| {
            !unknown.contains(key) && self.0.records.digest(key) == *digest
        });
        Ok(is_equal
            .zip(has_expired)
            .map(|(is_equal, has_expired)| is_equal && has_expired)
            .collect())
    }
}
