//! The steps by which the leading site removes a tombstone or expired values.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::dynamo::fixture::id;
use quorate_core::dynamo::record::{State, sync};
use quorate_core::dynamo::sites::SiteName;

use super::{Heard, NAMES, SimulatedSite, SiteWorld};

/// The removal of a tombstone or of expired values.
#[derive(Debug, Clone)]
pub(super) struct RemovalRound {
    leader: usize,
    list: u64,
    heard: Heard,
    /// The sites that have confirmed, with their marks.
    marks: BTreeMap<SiteName, u64>,
    /// The sites that have stored these marks.
    fenced: BTreeSet<usize>,
}

impl SiteWorld {
    fn has_expired(&self, state: &State, lead: u64) -> bool {
        state.is_live() && !state.at(self.now + lead).is_live()
    }

    pub(super) fn begin_round(&mut self, leader: usize) {
        let SimulatedSite {
            linking,
            heard,
            lead,
            ..
        } = self.sites[leader].clone();
        let is_tombstone = !heard.state.is_live() && !heard.state.is_empty();
        if self.round.is_none()
            && linking.leads()
            && (is_tombstone || self.has_expired(&heard.state, lead))
        {
            let (list, marks, fenced) =
                (linking.list.fingerprint(), BTreeMap::new(), BTreeSet::new());
            self.round = Some(RemovalRound {
                leader,
                list,
                heard,
                marks,
                fenced,
            });
        }
    }

    /// Takes one step of a round. Returns whether the round goes on.
    pub(super) fn advance(&mut self, round: &mut RemovalRound) -> bool {
        let (leader, linking) = (round.leader, self.sites[round.leader].linking.clone());
        let mut listed: Vec<usize> = (0..3)
            .filter(|it| *it != leader && linking.list.sites.contains(&id(NAMES[*it])))
            .collect();
        listed.push(leader);
        let unconfirmed = listed
            .iter()
            .find(|it| !round.marks.contains_key(&id(NAMES[**it])));
        let unfenced = listed.iter().find(|it| !round.fenced.contains(it));
        let at = *unconfirmed
            .or(unfenced)
            .unwrap_or(&listed[self.dice.below(listed.len())]);
        if linking.list.fingerprint() != round.list
            || at != leader && !self.admits(at, &self.envelope(leader, at))
        {
            return false;
        }
        if round.heard.state.is_live() {
            return self.advance_expiry(round, unconfirmed.copied(), &listed);
        } else if unconfirmed.is_some() {
            if at != leader {
                self.merge(at, &round.heard);
            }
            let site = &mut self.sites[at];
            site.fence = site.fence.clone().raised(self.now + site.lead);
            round.marks.insert(id(NAMES[at]), site.fence.mark);
        } else if unfenced.is_some() {
            self.sites[at].fence.raise_floors(&round.marks);
            round.fenced.insert(at);
        } else if self.sites[at].heard.state == round.heard.state {
            (self.sites[at].heard.state, self.sites[at].writer) = Default::default();
            self.cleaned[0] += 1;
            // The leader may fail half-way.
            return self.dice.hits(75);
        }
        self.sites[at].heard.state == round.heard.state
    }

    fn advance_expiry(
        &mut self,
        round: &mut RemovalRound,
        unconfirmed: Option<usize>,
        listed: &[usize],
    ) -> bool {
        if let Some(at) = unconfirmed {
            round.marks.insert(id(NAMES[at]), 0);
            return self.sites[at].heard.state == round.heard.state
                && self.has_expired(&round.heard.state, self.sites[at].lead);
        }
        let (leader, number) = (self.sites[round.leader].clone(), self.number());
        if leader.heard.state == round.heard.state {
            let all = listed.iter().fold(State::default(), |all, it| {
                sync(&all, &self.sites[*it].heard.state)
            });
            let earliest = listed.iter().map(|it| self.sites[*it].lead).min().unwrap();
            let mut visible = all.at(self.now + earliest).into_owned().siblings;
            visible.retain(|it| it.body.value().is_some() && round.heard.state.holds(it.dot));
            assert_eq!(visible, [], "a value was removed before its end");
            let removal = leader
                .heard
                .state
                .removal_of_expired(self.now + leader.lead, number.into());
            assert!(self.decide(round.leader, &removal.unwrap()));
            self.note_removal(round.leader, leader.heard.operations);
            self.check(&self.sites[round.leader].heard);
            self.cleaned[1] += 1;
        }
        false
    }
}
