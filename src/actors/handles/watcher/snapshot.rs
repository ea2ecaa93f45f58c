//! A snapshot of the node's status, and the events that follow from two snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;

use crate::actors::handles::admin_handle::AdminHandle;
use crate::actors::view::act_board::News;
use crate::actors::view::site_board::LinkTrouble;
use crate::actors::view::standing::GoingDown;
use crate::dynamo::health::Reachability;
use crate::dynamo::membership::lifecycle::NodeState;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::dynamo::sites::{Linking, SiteName};
use crate::metrics::counter::Label;
use crate::metrics::operations::{Operation, Outcome};
use crate::text::counted;
use crate::verdict::{ring_events, symptom_events};
use crate::wire::events::ClusterEvent;
use crate::wire::events::EventGroup::{self, Change, Failure, Process, Routine};
use crate::wire::findings::Symptom;
use crate::wire::shard_figures::ShardRole;

/// The action and the start of the text for an increase of each of the [`Snapshot::counters`].
const COUNTED: [(&str, &str); 6] = [
    ("read-repair", "replicas updated by the read repair of"),
    ("anti-entropy-repair", "keys repaired by anti-entropy on"),
    ("damage-found", "records with a wrong checksum on"),
    ("damage-mended", "damaged records restored on"),
    ("quorum-not-met", "operations that missed their quorum at"),
    ("overloaded", "operations refused for overload at"),
];

/// The node's status at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Snapshot {
    node: String,
    state: Option<NodeState>,
    epoch: u64,
    ring: Option<Arc<Ring>>,
    /// The state of every member, including this node.
    members: BTreeMap<NodeId, NodeState>,
    /// The reachability of the other members.
    conditions: BTreeMap<NodeId, Reachability>,
    /// The other sites, each with the failure of the last call to it.
    sites: BTreeMap<SiteName, Option<LinkTrouble>>,
    /// The number of hints for each node.
    hints: BTreeMap<String, u64>,
    /// Counters since the start, in the order of [`COUNTED`].
    counters: [u64; COUNTED.len()],
    symptoms: Vec<Symptom>,
    /// The term and the voters of the shard, while this node leads it.
    led: Option<(u64, Vec<NodeId>)>,
}

impl Snapshot {
    pub(super) async fn of(node: &AdminHandle) -> Result<Self, GoingDown> {
        let (figures, _) = node.observe().await?;
        let (view, counts) = (node.view(), node.in_flight.counts());
        let ring = view.ring.as_deref();
        let members = ring.map(|ring| {
            let members = ring.members.iter();
            members.map(|m| (m.id.clone(), node.state_of(ring, &m.id)))
        });
        let members: BTreeMap<NodeId, NodeState> = members.into_iter().flatten().collect();
        let condition = |id: &NodeId| Some((id.clone(), node.health_of(id)?.condition()));
        let ended = |outcome| -> u64 {
            let operations = Operation::ALL.iter();
            operations.map(|o| counts.outcomes(*o, outcome)).sum()
        };
        let hints = figures.hints.iter();
        let sites = view.linking().into_iter().flat_map(Linking::others);
        let trouble = |site| node.records.sites().link(site, |it| it.trouble().cloned());
        Ok(Self {
            node: view.me.to_string(),
            state: Some(view.state(node.standing().state)),
            epoch: view.epoch(),
            ring: view.ring.clone(),
            conditions: members.keys().filter_map(condition).collect(),
            members,
            sites: sites.map(|site| (site.clone(), trouble(site))).collect(),
            hints: hints
                .map(|(target, kept)| (target.clone(), kept.count))
                .collect(),
            counters: [
                figures.read_repairs,
                figures.keys_repaired,
                figures.damaged.0,
                figures.damaged.1,
                ended(Outcome::QuorumNotMet),
                ended(Outcome::Overloaded),
            ],
            led: (figures.shard.filter(|it| it.role == ShardRole::Leader))
                .map(|it| (it.term, it.voters)),
            symptoms: figures.symptoms.unwrap_or_default(),
        })
    }

    /// The events of a node's first snapshot. They report only what is wrong.
    pub(super) fn first_events(&self) -> Vec<News> {
        let healthy = Self {
            conditions: BTreeMap::new(),
            symptoms: Vec::new(),
            ..self.clone()
        };
        healthy.changes(self)
    }

    /// The events between this snapshot and a later one.
    pub(super) fn changes(&self, now: &Self) -> Vec<News> {
        let (mut news, me) = (Vec::new(), now.node.as_str());
        if let Some(state) = now.state.filter(|_| now.state != self.state) {
            let event = ClusterEvent::new(Process, "state-changed", format!("{me} is {state}"));
            let facts = json!({ "state": state.to_string() });
            news.push(News::with(event.about(me), facts));
        }
        self.ring(now, &mut news);
        self.conditions(now, &mut news);
        self.sites(now, &mut news);
        self.hints(now, &mut news);
        news.extend(self.leadership(now));
        let counts = now.counters.iter().zip(self.counters);
        for ((action, text), (count, before)) in COUNTED.iter().zip(counts) {
            if let count @ 1.. = count.saturating_sub(before) {
                let event = ClusterEvent::new(Routine, action, format!("{text} {me}: {count}"));
                news.push(News::with(event, json!({ "count": count })));
            }
        }
        for (event, age_ms) in symptom_events(me, &self.symptoms, &now.symptoms) {
            news.push(News {
                age_ms,
                ..event.into()
            });
        }
        news
    }

    /// Only the leader tells of an election, or of a change of the voters.
    fn leadership(&self, now: &Self) -> Option<News> {
        let (term, voters) = now.led.as_ref().filter(|_| now.led != self.led)?;
        let (me, names) = (
            &now.node,
            Vec::from_iter(voters.iter().map(NodeId::as_str)).join(", "),
        );
        let event = if self.led.as_ref().is_some_and(|(before, _)| before == term) {
            ClusterEvent::new(
                Change,
                "voters-changed",
                format!("the shard's voters are {names}"),
            )
        } else {
            let text = format!("{me} leads the shard in term {term}, with the voters {names}");
            ClusterEvent::new(Process, "leader-elected", text).about(me)
        };
        Some(News::with(event, json!({ "term": term, "voters": voters })))
    }

    fn ring(&self, now: &Self, news: &mut Vec<News>) {
        let mut changes = Vec::new();
        if now.epoch != self.epoch {
            let text = format!("the ring is at epoch {}", now.epoch);
            let moving = now.ring.as_deref().map_or(0, Ring::moving);
            let facts = json!({ "epoch": now.epoch, "moving": moving });
            let event = ClusterEvent::new(Routine, "ring-changed", text);
            changes.push(News::with(event, facts));
            if let (Some(before), Some(after)) = (&self.ring, &now.ring) {
                changes.extend(ring_events(before, after).into_iter().map(News::from));
            }
        }
        for (id, state) in &now.members {
            match self.members.get(id) {
                None => {
                    // Unless this node is a founder, the other members of its first ring may have joined long ago.
                    let is_old =
                        self.members.is_empty() && now.epoch > 1 && id.as_str() != now.node;
                    let group = if is_old { Routine } else { Change };
                    changes.push(of_member(group, "member-joined", id, "joined the cluster"));
                }
                Some(NodeState::Pending) if *state == NodeState::Ready => {
                    let text = "has all of its partitions";
                    changes.push(of_member(Change, "member-ready", id, text));
                }
                Some(_) => {}
            }
        }
        let members = self.members.keys();
        let gone = members.filter(|id| !now.members.contains_key(*id));
        changes.extend(gone.map(|id| of_member(Change, "member-left", id, "left the cluster")));
        for mut change in changes {
            change.event.epochs = Some((now.epoch.min(self.epoch + 1), now.epoch));
            news.push(change);
        }
    }

    fn conditions(&self, now: &Self, news: &mut Vec<News>) {
        for (id, condition) in &now.conditions {
            let before = self.conditions.get(id).copied();
            let before = before.unwrap_or(Reachability::Preferred);
            let (group, action, text) = match (before, condition) {
                (before, now) if before == *now => continue,
                (_, Reachability::Unreachable) => (Failure, "peer-down", "does not answer"),
                (Reachability::Unreachable, _) => (Failure, "peer-up", "answers again"),
                (_, Reachability::Slow) => (Routine, "peer-slow", "is slow, so it is asked last"),
                (_, Reachability::Preferred) => continue,
            };
            news.push(of_member(group, action, id, text));
        }
    }

    fn sites(&self, now: &Self, news: &mut Vec<News>) {
        let me = &now.node;
        for (site, trouble) in &now.sites {
            let (action, text, facts) =
                match (self.sites.get(site).and_then(Option::as_ref), trouble) {
                    (None, Some(trouble)) => (
                        "site-down",
                        format!("{me} is cut off from the site {site}: {trouble}"),
                        json!({ "site": site.as_str(), "problem": trouble.to_string() }),
                    ),
                    (Some(_), None) => (
                        "site-up",
                        format!("{me} reaches the site {site} again"),
                        json!({ "site": site.as_str() }),
                    ),
                    (None, None) | (Some(_), Some(_)) => continue,
                };
            news.push(News::with(ClusterEvent::new(Failure, action, text), facts));
        }
    }

    fn hints(&self, now: &Self, news: &mut Vec<News>) {
        let me = &now.node;
        let kept = |snapshot: &Self, id: &str| snapshot.hints.get(id).copied().unwrap_or(0);
        let new = now.hints.keys().filter(|id| !self.hints.contains_key(*id));
        for id in self.hints.keys().chain(new) {
            let (action, text, facts) = match (kept(self, id), kept(now, id)) {
                (0, count @ 1..) => (
                    "hints-kept",
                    format!("{me} holds {} for {id}", counted(count, "hint")),
                    json!({ "member": id, "count": count }),
                ),
                (1.., 0) => (
                    "hints-delivered",
                    format!("{me} delivered all hints to {id}"),
                    json!({ "member": id }),
                ),
                _ => continue,
            };
            let event = ClusterEvent::new(Routine, action, text).about(id);
            news.push(News::with(event, facts));
        }
    }
}

/// An event whose text begins with the name of a member.
fn of_member(group: EventGroup, action: &str, id: &NodeId, text: &str) -> News {
    let event = ClusterEvent::new(group, action, format!("{id} {text}"));
    News::with(event.about(id), json!({ "member": id.as_str() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::id;

    type Edit = fn(&mut Snapshot);

    fn snapshot() -> Snapshot {
        Snapshot {
            state: Some(NodeState::Ready),
            epoch: 3,
            members: BTreeMap::from([(id("a"), NodeState::Ready), (id("b"), NodeState::Ready)]),
            conditions: BTreeMap::from([(id("b"), Reachability::Preferred)]),
            counters: [5, 0, 0, 0, 0, 0],
            ..Snapshot::default()
        }
    }

    fn told(before: &Snapshot, change: impl FnOnce(&mut Snapshot)) -> Vec<String> {
        let mut now = before.clone();
        change(&mut now);
        let news = before.changes(&now).into_iter();
        news.map(|it| format!("{} {}", it.event.action, it.facts))
            .collect()
    }

    #[test]
    fn every_change_is_told_once_and_nothing_else() {
        let calm = snapshot();
        assert_eq!(told(&calm, |_| {}), Vec::<String>::new());
        let rows: [(Edit, &[&str]); 7] = [
            (
                |s| s.state = Some(NodeState::Leaving),
                &[r#"state-changed {"state":"LEAVING"}"#],
            ),
            (
                |s| {
                    s.epoch = 4;
                    s.members.insert(id("c"), NodeState::Pending);
                },
                &[
                    r#"ring-changed {"epoch":4,"moving":0}"#,
                    r#"member-joined {"member":"c"}"#,
                ],
            ),
            (
                |s| {
                    s.members.remove(&id("b"));
                },
                &[r#"member-left {"member":"b"}"#],
            ),
            (
                |s| {
                    s.conditions.insert(id("b"), Reachability::Unreachable);
                },
                &[r#"peer-down {"member":"b"}"#],
            ),
            (
                |s| {
                    s.conditions.insert(id("b"), Reachability::Slow);
                },
                &[r#"peer-slow {"member":"b"}"#],
            ),
            (
                |s| {
                    s.hints.insert("b".to_owned(), 7);
                },
                &[r#"hints-kept {"count":7,"member":"b"}"#],
            ),
            (
                |s| {
                    s.counters[0] = 8;
                },
                &[r#"read-repair {"count":3}"#],
            ),
        ];
        for (change, expected) in rows {
            assert_eq!(told(&calm, change), expected);
        }
    }

    #[test]
    fn a_site_gives_one_event_when_it_is_cut_off_and_one_when_it_is_back() {
        let link = |problem: Option<&str>| Snapshot {
            sites: [(id("us"), problem.map(|it| LinkTrouble::Broken(it.into())))].into(),
            ..snapshot()
        };
        let (unlisted, up, down) = (snapshot(), link(None), link(Some("late")));
        let cut_off = [r#"site-down {"problem":"late","site":"us"}"#];
        assert_eq!(told(&up, |it| *it = down.clone()), cut_off);
        assert_eq!(told(&unlisted, |it| *it = down.clone()), cut_off);
        assert_eq!(
            told(&down, |it| *it = up.clone()),
            [r#"site-up {"site":"us"}"#]
        );
        assert_eq!(down.changes(&link(Some("reset"))), []);
        assert_eq!(down.changes(&unlisted), []);
        assert_eq!(unlisted.changes(&up), []);
    }

    #[test]
    fn what_went_wrong_is_told_to_be_well_again() {
        let mut worse = snapshot();
        worse.conditions.insert(id("b"), Reachability::Unreachable);
        worse.hints.insert("b".to_owned(), 7);
        worse.members.insert(id("b"), NodeState::Pending);
        let better = told(&worse, |s| {
            s.conditions.insert(id("b"), Reachability::Slow);
            s.hints.clear();
            s.members.insert(id("b"), NodeState::Ready);
        });
        let expected = [
            r#"member-ready {"member":"b"}"#,
            r#"peer-up {"member":"b"}"#,
            r#"hints-delivered {"member":"b"}"#,
        ];
        assert_eq!(better, expected);
    }

    #[test]
    fn a_leader_tells_of_its_election_and_of_a_change_of_the_voters_once() {
        let mut before = snapshot();
        let steps = [
            (2, "a", "leader-elected"),
            (2, "b", "voters-changed"),
            (4, "b", "leader-elected"),
        ];
        for (term, voter, action) in steps {
            let led = Some((term, vec![id(voter)]));
            let events = told(&before, |now| now.led.clone_from(&led));
            assert!(
                matches!(&events[..], [only] if only.starts_with(action)),
                "{events:?}"
            );
            before.led = led;
            assert!(told(&before, |_| {}).is_empty());
        }
        assert!(told(&before, |now| now.led = None).is_empty());
    }
}
