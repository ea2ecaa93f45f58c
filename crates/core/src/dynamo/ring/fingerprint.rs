//! The ring's hash covers every field that decides ownership. Each field is prefixed with its
//! length, so two different rings never produce the same input.

use std::hash::Hasher;

use fnv::FnvHasher;

use super::KeyTable;
use super::{Member, MemberChange, MembershipState, NodeId, Ring, RingHash, fmix64};

pub(super) fn of(ring: &Ring) -> RingHash {
    let mut feed = Feed(FnvHasher::default());
    feed.number(ring.cluster.0);
    feed.number(ring.epoch);
    feed.count(ring.replicas);
    feed.count(ring.members.len());
    ring.members.iter().for_each(|member| feed.member(member));
    feed.count(ring.placements.len());
    for row in &ring.placements {
        feed.names(&row.owners);
        feed.count(row.incoming.iter().count());
        row.incoming.iter().for_each(|to| feed.names(to));
    }
    feed.membership(&ring.membership);
    RingHash(fmix64(feed.0.finish()))
}

struct Feed(FnvHasher);

impl Feed {
    fn number(&mut self, n: u64) {
        self.0.write(&n.to_le_bytes());
    }

    fn count(&mut self, n: usize) {
        self.number(n as u64);
    }

    fn text(&mut self, text: &str) {
        self.count(text.len());
        self.0.write(text.as_bytes());
    }

    fn member(&mut self, member: &Member) {
        self.text(member.id.as_str());
        self.number(member.data_id);
        self.text(&member.zone);
        self.number(member.weight.into());
    }

    /// Adds nothing for states that the first version can express too: a join, a move, a ring at
    /// rest.
    fn membership(&mut self, state: &MembershipState) {
        // The first level and an empty list of rules are not hashed, which matches versions that
        // lack them.
        if !state.level.is_plain() {
            self.number(u64::MAX);
            self.number(state.level.number().into());
        }
        if let Some(linking) = &state.linking {
            self.number(linking.token);
        }
        if !state.expiry.is_empty() {
            self.count(state.expiry.len());
        }
        for rule in &state.expiry {
            self.text(&rule.prefix);
            for seconds in [rule.default, rule.max] {
                self.count(seconds.iter().count());
                self.number(seconds.unwrap_or_default());
            }
        }
        for rule in &state.caches {
            self.number(u64::MAX - 1);
            self.text(&rule.prefix);
            self.count(rule.size.iter().count());
            self.number(rule.size.unwrap_or_default());
            self.number(rule.only_expiring.into());
        }
        for prefix in &state.strong.prefixes {
            self.number(u64::MAX - 2);
            self.text(prefix);
        }
        for span in &state.strong.spans {
            self.number(u64::MAX - 3);
            self.text(&span.prefix);
            self.number(span.since.unwrap_or_default());
        }
        state.keys.iter().for_each(|table| self.key_table(table));
        if state.generation > 0 {
            self.number(u64::MAX - 4);
            self.number(state.generation.into());
        }
        let under_way = state.under_way.as_ref();
        let (since, forgot, leaving) =
            under_way.map_or((0, false, &[][..]), |c| (c.since, c.forgot, &c.leaving[..]));
        let is_new = forgot || !(leaving.is_empty() && state.staged.is_empty());
        if !is_new && state.down.is_empty() && state.departed.is_empty() {
            return;
        }
        self.count(state.staged.len());
        state.staged.iter().for_each(|change| self.change(change));
        self.number(since);
        self.number(forgot.into());
        self.count(leaving.len());
        for (id, how) in leaving {
            self.text(id.as_str());
            self.number(*how as u64);
        }
        self.names(&state.down);
        self.count(state.departed.len());
        for gone in &state.departed {
            self.text(gone.id.as_str());
            self.number(gone.data_id);
            self.number(gone.how as u64);
            self.number(gone.epoch);
        }
    }

    fn key_table(&mut self, table: &KeyTable) {
        self.number(u64::MAX - 5);
        self.number(table.stage as u64);
        for rules in [table.wanted.all(), table.in_force.all()] {
            self.count(rules.len());
            for (prefix, is_strong) in rules {
                self.text(prefix);
                self.number((*is_strong).into());
            }
        }
    }

    fn change(&mut self, change: &MemberChange) {
        self.number(match change {
            MemberChange::Join(_) => 0,
            MemberChange::Leave(_) => 1,
            MemberChange::Replace { .. } => 2,
            MemberChange::Forget(_) => 3,
            MemberChange::Weight { .. } => 4,
            MemberChange::Zone { .. } => 5,
            MemberChange::Spare(_) => 6,
        });
        match change {
            MemberChange::Join(member) => self.member(member),
            MemberChange::Replace { old, new } => {
                self.text(old.as_str());
                self.member(new);
            }
            MemberChange::Leave(node) | MemberChange::Forget(node) | MemberChange::Spare(node) => {
                self.text(node.as_str());
            }
            MemberChange::Weight { node, weight } => {
                self.text(node.as_str());
                self.number((*weight).into());
            }
            MemberChange::Zone { node, zone } => {
                self.text(node.as_str());
                self.text(zone);
            }
        }
    }

    fn names(&mut self, names: &[NodeId]) {
        self.count(names.len());
        for id in names {
            self.text(id.as_str());
        }
    }
}
