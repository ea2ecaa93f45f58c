//! Follows the catalogue: which nodes there are, by blocking queries; and whether this node is one
//! of them.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use slog::info;
use tokio::sync::watch;
use tokio::time::Instant;

use super::agent::{Agent, ConsulError};
use super::complaint::RepeatedError;
use super::entry::ServiceEntry;
use super::{ConsulSettings, Surroundings, entry, rest};
use crate::discovery::PeersFound;

/// How long Consul waits for news before it answers anyway.
const WAIT: Duration = Duration::from_secs(20);
/// How long it may take to do so; it adds up to a sixteenth.
const WAIT_TIME: Duration = Duration::from_secs(30);

/// The part of the catalogue that other tasks need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CatalogueView {
    /// Since when it is answered, and has this node; nothing while it is not.
    pub(super) since: Option<Instant>,
    /// What this node is called there.
    pub(super) own: Option<String>,
}

/// See the module.
pub(super) struct Catalogue {
    agent: Rc<Agent>,
    settings: ConsulSettings,
    surroundings: Surroundings,
    told: Option<Vec<String>>,
    complaint: RepeatedError,
}

impl Catalogue {
    pub(super) fn new(
        agent: Rc<Agent>,
        settings: ConsulSettings,
        surroundings: Surroundings,
    ) -> Self {
        let complaint = RepeatedError::new(surroundings.log.clone(), "catalogue");
        Self {
            agent,
            settings,
            surroundings,
            told: None,
            complaint,
        }
    }

    /// Runs until the node stops.
    pub(super) async fn follow(mut self, seen: watch::Sender<CatalogueView>) {
        let mut index = None;
        loop {
            let looked = self.look(index, &seen).await;
            if looked.is_err() {
                seen.send_modify(|seen| seen.since = None);
            }
            self.complaint.note(&looked);
            index = next(index, looked.ok());
            rest(self.surroundings.dice).await;
        }
    }

    /// Returns once the catalogue has moved on from this index, with the new one; or after a while.
    async fn look(
        &mut self,
        index: Option<u64>,
        seen: &watch::Sender<CatalogueView>,
    ) -> Result<u64, ConsulError> {
        let service = &self.settings.consul.service;
        let wait = index.map(|index| format!("?index={index}&wait={}s", WAIT.as_secs()));
        let path = format!("/v1/health/service/{service}{}", wait.unwrap_or_default());
        let answer = self.agent.get_indexed(&path, WAIT_TIME).await?;
        let (entries, index): (Vec<ServiceEntry>, u64) = answer.unwrap_or_default();
        let own = self.own_in(&entries).map(|entry| entry.service.id.clone());
        if seen.borrow().own != own && !self.settings.consul.registers {
            info!(self.surroundings.log, "Consul catalogue status changed"; "quorate.consul.service" => &own);
        }
        seen.send_modify(|seen| {
            seen.since = seen.since.filter(|_| own.is_some());
            if own.is_some() {
                seen.since.get_or_insert_with(Instant::now);
            }
            seen.own.clone_from(&own);
        });
        self.tell(peers(&entries, &self.settings));
        Ok(index)
    }

    fn own_in<'a>(&self, entries: &'a [ServiceEntry]) -> Option<&'a ServiceEntry> {
        let id = entry::id(&self.settings);
        let is_own = |entry: &&ServiceEntry| {
            if self.settings.consul.registers {
                entry.service.id == id
            } else {
                entry.serves_at(&self.settings.advertise.client)
            }
        };
        entries.iter().find(is_own)
    }

    /// Publishes the peers. An empty catalogue is assumed to be temporary and is ignored.
    fn tell(&mut self, peers: Vec<String>) {
        if peers.is_empty() || self.told.as_ref() == Some(&peers) {
            return;
        }
        let known = self.settings.seeds.iter().chain(&peers);
        self.surroundings.peers.do_send(PeersFound::at(known));
        self.told = Some(peers);
    }
}

/// The other nodes' peer addresses.
fn peers(entries: &[ServiceEntry], settings: &ConsulSettings) -> Vec<String> {
    let ours = entries
        .iter()
        .filter(|entry| entry.has_tags(&settings.consul.tags));
    let peers: BTreeSet<&str> = ours.filter_map(ServiceEntry::peer).collect();
    let others = peers
        .into_iter()
        .filter(|peer| *peer != settings.advertise.peer);
    others.map(str::to_owned).collect()
}

/// The index of the next blocking query. It is reset if Consul's index is missing or went
/// backwards.
fn next(before: Option<u64>, now: Option<u64>) -> Option<u64> {
    let now = now.filter(|now| *now > 0)?;
    (before.is_none_or(|before| now >= before)).then_some(now)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::settings;
    use super::*;

    #[test]
    fn an_index_that_goes_backwards_or_is_missing_is_not_waited_on() {
        let rows = [
            (None, Some(7), Some(7)),
            (Some(7), Some(7), Some(7)),
            (Some(7), Some(9), Some(9)),
            (Some(7), Some(3), None),
            (Some(7), Some(0), None),
            (Some(7), None, None),
            (None, None, None),
        ];
        for (before, now, want) in rows {
            assert_eq!(next(before, now), want, "{before:?} {now:?}");
        }
    }

    #[test]
    fn peers_are_the_others_with_all_tags_and_a_peer_address() {
        let entry = |peer: &str, tags: &[&str]| json!({"Service": {"ID": peer, "Tags": tags, "Meta": {"peer": peer}}});
        let entries = json!([
            entry("10.0.0.3:8082", &["a", "production"]),
            entry("10.0.0.1:8082", &["production"]),
            entry("10.0.0.2:8082", &["production"]),
            entry("10.0.0.2:8082", &["production"]),
            entry("10.0.0.9:8082", &["staging"]),
            {"Service": {"ID": "no meta", "Tags": ["production"]}},
            {"Service": {"ID": "null", "Tags": null, "Meta": null}},
        ]);
        let entries: Vec<ServiceEntry> = serde_json::from_value(entries).unwrap();
        let found = peers(&entries, &settings("127.0.0.1:1"));
        assert_eq!(found, ["10.0.0.2:8082", "10.0.0.3:8082"]);
    }
}
