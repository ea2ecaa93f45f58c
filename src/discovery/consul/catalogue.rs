//! Follows the catalogue with blocking queries, to find the peers and this node's own entry.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use slog::info;
use tokio::time::Instant;

use super::entry::{self, ServiceEntry};
use super::repeated_error::RepeatedError;
use super::{ConsulContext, ConsulSettings, pause};
use crate::discovery::PeersFound;

/// How long Consul waits for a change, and the timeout of that call. Consul adds up to a sixteenth
/// to the wait.
const WAIT: (Duration, Duration) = (Duration::from_secs(20), Duration::from_secs(30));

/// The part of the catalogue that other tasks need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CatalogueView {
    /// Since when the catalogue has been reachable and has listed this node without a gap.
    pub(super) since: Option<Instant>,
    /// This node's service id in the catalogue.
    pub(super) own: Option<String>,
}

/// Follows the catalogue until the node stops.
pub(super) async fn follow(context: Rc<ConsulContext>) {
    let mut errors = RepeatedError::new(context.surroundings.log.clone(), "catalogue");
    let (mut index, mut published) = (None, Vec::new());
    loop {
        let answer = context.agent.instances(false, index.take(), WAIT).await;
        errors.note(&answer);
        if let Ok((entries, next)) = answer {
            index = next;
            update_view(&context, &entries);
            // An empty catalogue is assumed to be temporary and is ignored.
            let peers = peers(&entries, &context.settings);
            if !peers.is_empty() && peers != published {
                let known = context.settings.seeds.iter().chain(&peers);
                context.surroundings.peers.do_send(PeersFound::at(known));
                published = peers;
            }
        } else {
            context.view.borrow_mut().since = None;
        }
        pause(context.surroundings.dice).await;
    }
}

fn update_view(context: &ConsulContext, entries: &[ServiceEntry]) {
    let (settings, mut view) = (&context.settings, context.view.borrow_mut());
    let own = entries.iter().find(|entry| {
        if settings.consul.registers {
            entry.service.id == entry::id(settings)
        } else {
            entry.client() == settings.advertise.client
        }
    });
    let own = own.map(|entry| entry.service.id.clone());
    if view.own != own && !settings.consul.registers {
        info!(context.surroundings.log, "Consul catalogue status changed"; "quorate.consul.service" => &own);
    }
    view.since = own
        .as_ref()
        .map(|_| view.since.unwrap_or_else(Instant::now));
    view.own = own;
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::settings;
    use super::*;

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
