//! Collects the facts from which the [verdict](crate::verdict) derives this node's symptoms.

use std::collections::BTreeMap;

use super::admin_handle::AdminHandle;
use crate::actors::replication::anti_entropy::EntropyStatus;
use crate::actors::store::store_keeper::StoreStatus;
use crate::actors::view::background::WorkKind;
use crate::actors::view::ring_view::View;
use crate::clock::millis;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::dynamo::ring::UpgradeStage;
use crate::metrics::counter::Label;
use crate::metrics::histogram::MICROS;
use crate::metrics::operations::{Operation, Outcome};
use crate::storage::Space;
use crate::verdict::{
    CredentialVitals, DiskParts, DiskVitals, LevelVitals, MemberVitals, RecentCounts, RedisVitals,
    RingVitals, StrongPrefix, Vitals,
};
use crate::wire::figures::Figures;
use crate::wire::site_status::SitesStatus;

/// The most characters of a key in a finding.
const NAME_CHARACTERS: usize = 100;

impl AdminHandle {
    pub(super) fn vitals(
        &self,
        store: &StoreStatus,
        entropy: &EntropyStatus,
        sites: SitesStatus,
    ) -> Vitals {
        let view = self.view();
        let standing = self.standing();
        let ring = view.ring.as_deref();
        let members = ring.into_iter().flat_map(|ring| {
            (ring.members.iter()).map(move |member| self.member_vitals(ring, &member.id, entropy))
        });
        let files = self.credentials.iter().filter_map(|file| file.report());
        let files = files.map(|it| {
            (
                it.setting.to_owned(),
                CredentialVitals {
                    problems: it.problems,
                },
            )
        });
        let node = view.me.as_str();
        Vitals {
            node: node.to_owned(),
            state: view.state(standing.state).to_string(),
            waiting_for: standing.waiting.clone(),
            ring: ring.map(|ring| RingVitals {
                moving: ring.moving() as u64,
                staged: texts(&ring.membership.staged),
                down: texts(&ring.membership.down),
                under_replicated: ring.members.len() < ring.replicas,
                strong: StrongPrefix::all(ring),
                has_kept_keys: ring.key_table().upgrade == UpgradeStage::LackedRoom,
            }),
            level: LevelVitals {
                name: ring.map(|ring| ring.level().to_string()),
                held_back_by: texts(&standing.holding_level_back),
            },
            members: members.collect(),
            disk: store.disk.map(|disk| DiskVitals {
                space: String::from(match disk.space {
                    Space::Ample => "ample",
                    Space::Low => "low",
                    Space::Full => "full",
                }),
                free: disk.free,
                reserve: disk.reserve,
            }),
            disk_usage: store.disk_usage.map(|used| DiskParts {
                records: used.records,
                garbage: used.garbage,
                hints: used.hints,
                journal: used.journal,
                other: used.other,
            }),
            memory_pressure: self.traffic.pressure().as_str().to_owned(),
            credentials: files.collect(),
            redis: Some(self.redis_vitals(&view)),
            near_limit: self.named(self.boards.keys().near_limit()),
            displaced_orders: store.orders.displaced,
            hint_limit: Some(self.hint_bytes),
            sites,
            recent: None,
            warnings: self.logs.warnings().with(|it, now| it.symptoms(now, node)),
        }
    }

    fn redis_vitals(&self, view: &View) -> RedisVitals {
        let mut popped = self.boards.keys().popped();
        popped.retain(|(key, _)| !view.key_table().in_force.is_strong(key.as_bytes()));
        RedisVitals {
            refused_transactions: self.redis.refused_transactions(),
            popped_lists: self.named(popped),
        }
    }

    fn named(&self, keys: Vec<(Key, u64)>) -> BTreeMap<String, u64> {
        let name = |key| {
            self.key_names
                .show(&key)
                .escape_debug()
                .take(NAME_CHARACTERS)
                .collect()
        };
        keys.into_iter()
            .map(|(key, number)| (name(key), number))
            .collect()
    }

    fn member_vitals(&self, ring: &Ring, id: &NodeId, entropy: &EntropyStatus) -> MemberVitals {
        let health = self.health_of(id);
        let pair = entropy.pairs.iter().find(|it| it.peer == id.as_str());
        MemberVitals {
            name: id.to_string(),
            state: self.state_of(ring, id).to_string(),
            reachable: health.as_ref().is_none_or(|it| !it.is_lost()),
            clock_lead_ms: health.as_ref().and_then(|it| it.clock_lead()),
            problem: self.standing().problems.get(id).cloned(),
            slow_ms: health.and_then(|it| it.slow_pace()).map(millis),
            differing_seconds: pair.and_then(|it| it.seconds_since_agreement),
        }
    }

    /// The counters since the node's start.
    pub(super) fn totals(&self, figures: &Figures, vitals: &Vitals) -> RecentCounts {
        let operations = || figures.operations.values();
        let quick_steps = MICROS.partition_point(|bound| *bound <= RecentCounts::SLOW_MICROS);
        let shed = |it: &Operation| self.in_flight.counts().outcomes(*it, Outcome::Overloaded);
        let transferred = figures.background.get(WorkKind::Transfers.as_str());
        RecentCounts {
            answered: operations().map(|it| it.answered).sum(),
            failed: operations().map(|it| it.failed).sum(),
            shed: Operation::ALL.iter().map(shed).sum(),
            slow: operations()
                .flat_map(|it| it.steps.iter().skip(quick_steps))
                .sum(),
            mended: figures.damaged.1,
            transferred: transferred.copied().unwrap_or(0),
            displaced: vitals.displaced_orders,
        }
    }
}

fn texts(items: &[impl ToString]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}
