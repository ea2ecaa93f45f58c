//! Finds a member at its new address via a third member.
//!
//! A member that moves greets the others where it knows them. Two members that move at the same
//! time therefore miss each other. So the answer to a greeting lists the addresses of members. Such
//! a report only adds an address to greet: the ring changes when the member itself greets from it.

use std::collections::BTreeMap;

use super::LifecycleMachine;
use super::limits::ADDRESS_LIFETIME;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Member;

/// The peer address of each of some members.
pub type PeerAddresses = BTreeMap<NodeId, String>;

impl LifecycleMachine {
    /// The addresses of the members that this node has recently heard from.
    pub fn recent_addresses(&self) -> PeerAddresses {
        let since = self.now.saturating_sub(ADDRESS_LIFETIME);
        let members = self.ring.iter().flat_map(|ring| &ring.members);
        let greeted = members.filter(|member| self.seen.has_greeted(member, since));
        greeted
            .map(|member| (member.id.clone(), member.addresses.peer.clone()))
            .collect()
    }

    /// Keeps the reported addresses that differ from those in the ring, and greets them soon.
    pub(super) fn addresses_reported(&mut self, reported: PeerAddresses) {
        for (id, address) in reported {
            let known = self.member_of_name(&id).filter(|_| id != self.me.member.id);
            if known.is_some_and(|known| known.addresses.peer != address) {
                self.elsewhere.insert((id, address), self.now);
                self.greet_soon();
            }
        }
        let now = self.now;
        (self.elsewhere).retain(|_, at| now.saturating_sub(*at) < ADDRESS_LIFETIME);
    }

    /// Members with the addresses at which other members have recently heard from them.
    pub(super) fn members_elsewhere(&self) -> impl Iterator<Item = Member> {
        self.elsewhere.keys().filter_map(|(id, address)| {
            let mut member = self.member_of_name(id)?.clone();
            member.addresses.peer.clone_from(address);
            Some(member)
        })
    }
}
