//! Decides whether a node that comes back without its disk, or from another address, is the member
//! of its name.
//!
//! A node with an empty data directory and a member's name may be that member with a lost disk, or
//! a second node that was started by mistake. The node that is greeted asks the known member first.
//! The claim is accepted only when that member has been silent for a while.
//!
//! The same applies to a process that greets as a member from a new address. Either the member has
//! moved, or a copy of its data directory was started, which must not replace it. An outdated copy
//! is detected by its older boot number, or because it was taken while the member ran. When a whole
//! cluster is restored every node is a copy, so copied nodes accept each other until all have met.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::LifecycleMachine;
use super::hello::{Hello, Refusal, same_node};
use super::limits::CLAIM_TIME;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Member;

/// The process that answers at the known address of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answerer {
    /// The process that has greeted.
    Itself,
    /// Another process.
    Another,
    /// No node, or one with another name.
    Nobody,
}

/// How a node's data directory was copied. It matters until all members have checked the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Copied {
    /// After its node had stopped.
    AtRest,
    /// While its node ran, or after a crash.
    InUse,
    /// A member has refused it.
    Refused,
    /// An operator has confirmed that the refused copy replaces the original.
    Accepted,
}

impl Copied {
    /// The status of a directory at a start; `is_elsewhere` if it was copied since the last one. A
    /// refused copy starts only after an operator has removed its marker.
    pub fn at_start(before: Option<Self>, is_elsewhere: bool, was_stopped: bool) -> Option<Self> {
        match before {
            _ if is_elsewhere && was_stopped => Some(Self::AtRest),
            _ if is_elsewhere => Some(Self::InUse),
            Some(Self::Refused) => Some(Self::Accepted),
            as_before => as_before,
        }
    }
}

/// A process that greets as a member.
#[derive(Debug, Clone, Copy)]
pub struct Claimant<'a> {
    /// The process number.
    pub process: u64,
    /// Its peer address.
    pub at: &'a str,
    /// How its data directory was copied.
    pub copied: Option<Copied>,
    /// A later start of the data directory has been seen.
    pub is_older: bool,
}

/// Other data directories and processes that use a member's name.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The last data directory that claimed each name, and the time of its first claim.
    greeted: BTreeMap<NodeId, (u64, Duration)>,
    /// The last process that greeted as each member from a new address, and the time of its first
    /// claim.
    moved: BTreeMap<NodeId, (u64, Duration)>,
    /// When an outdated copy of each member was last refused, and its address.
    pub(super) outdated: BTreeMap<NodeId, (Duration, String)>,
    /// Whether the members are checking this node's own claim.
    pub(super) own: bool,
}

/// The time of this claimant's first claim to the name.
fn first_claim(
    claims: &mut BTreeMap<NodeId, (u64, Duration)>,
    name: &NodeId,
    claimant: u64,
    now: Duration,
) -> Duration {
    let known = claims.get(name).filter(|known| known.0 == claimant);
    let since = known.map_or(now, |known| known.1);
    claims.insert(name.clone(), (claimant, since));
    since
}

impl LifecycleMachine {
    /// Checks a greeting as the member `known` from a new process or address. `answerer` is the
    /// process at the known address. `among_copies` is true if this node's directory is a copy too.
    pub fn judge_process(
        &mut self,
        known: &Member,
        claimant: Claimant<'_>,
        answerer: Answerer,
        among_copies: bool,
    ) -> Result<(), Refusal> {
        let (name, at) = (known.id.clone(), known.addresses.peer.clone());
        let is_silent = match answerer {
            Answerer::Another => {
                self.claims.moved.remove(&name);
                return Err(Refusal::Copied { name, original: at });
            }
            // A member that restarts at its known address may be out of reach from here.
            Answerer::Nobody => at != claimant.at,
            Answerer::Itself => false,
        };
        let may_be_outdated = claimant.is_older || claimant.copied == Some(Copied::InUse);
        let is_accepted = among_copies || claimant.copied == Some(Copied::Accepted);
        if is_silent && may_be_outdated && !is_accepted {
            let refused = (self.now, claimant.at.to_owned());
            self.claims.outdated.insert(name.clone(), refused);
            return Err(Refusal::Outdated { name, last_at: at });
        }
        let since = first_claim(&mut self.claims.moved, &name, claimant.process, self.now);
        if is_silent && self.now.saturating_sub(since) < CLAIM_TIME {
            return Err(Refusal::NameContested { name, holder: at });
        }
        self.claims.moved.remove(&name);
        Ok(())
    }

    /// Checks a greeting that uses a member's name with another data directory.
    pub(super) fn judge_claim(&mut self, hello: &Hello, holder: &Member) -> Result<(), Refusal> {
        // A seed may be this node itself.
        if same_node(&hello.from, &self.me.member) {
            return Ok(());
        }
        let (name, at) = (hello.from.id.clone(), holder.addresses.peer.clone());
        let is_member = self.member_of_name(&name).is_some_and(|m| m == holder);
        if !hello.fresh || !is_member || name == self.me.member.id {
            return Err(Refusal::NameTaken { name, holder: at });
        }
        let claimant = hello.from.data_id;
        let since = first_claim(&mut self.claims.greeted, &name, claimant, self.now);
        if self.seen.has_greeted(holder, since) {
            return Err(Refusal::NameTaken { name, holder: at });
        }
        if self.now.saturating_sub(since) < CLAIM_TIME {
            // The next tick greets the holder, which answers if it is running.
            self.next_hello = self.now;
            return Err(Refusal::NameContested { name, holder: at });
        }
        Ok(())
    }

    /// Whether the claim is accepted: no other process answers for the name.
    pub(super) fn is_known_claim(&self, from: &Member) -> bool {
        let claim = self.claims.greeted.get(&from.id);
        let since = claim.filter(|c| c.0 == from.data_id).map(|c| c.1);
        let holder = self.member_of_name(&from.id);
        holder.zip(since).is_some_and(|(holder, since)| {
            self.now.saturating_sub(since) >= CLAIM_TIME && !self.seen.has_greeted(holder, since)
        })
    }

    pub(super) fn member_of_name(&self, id: &NodeId) -> Option<&Member> {
        self.ring.as_ref().and_then(|ring| ring.member(id))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{Expect, LifecycleEvent, Me};
    use super::*;
    use crate::dynamo::fixture::{member, ring};
    use crate::dynamo::ring::ClusterId;

    fn n1() -> LifecycleMachine {
        let me = Me {
            member: member("n1"),
            seeds: 1,
            expect: Expect::JoinOnly,
            replicas: 3,
            cluster: ClusterId(7),
            fresh: false,
            auto_commit: false,
            newest: crate::dynamo::ring::Level::NEWEST,
        };
        LifecycleMachine::start(me, Some(Arc::new(ring(&["n1", "n2", "n3"]))), None).0
    }

    /// What becomes of greetings as n2, a moment after the other: at which time, of which process,
    /// from where, and who answers at the address where n2 is known.
    #[test]
    fn a_member_is_taken_for_moved_once_nobody_answers_for_it_where_it_was() {
        use Answerer::{Another, Itself, Nobody};
        let (old, new) = ("n2:8082", "elsewhere:8082");
        let rows = [
            (0, 1, old, Itself, "taken"),
            (0, 1, old, Nobody, "taken"),
            (0, 1, old, Another, "copy"),
            (0, 1, new, Itself, "taken"),
            (0, 1, new, Nobody, "contested"),
            (2, 1, new, Nobody, "contested"),
            // Another process begins anew, and so does one that the original was heard beside.
            (3, 2, new, Nobody, "contested"),
            (4, 2, new, Another, "copy"),
            (6, 2, new, Nobody, "contested"),
            (9, 2, new, Nobody, "taken"),
        ];
        let (mut machine, n2) = (n1(), member("n2"));
        for (at, process, from, answerer, expected) in rows {
            let (now, dice) = (Duration::from_secs(at), 0);
            machine.handle(LifecycleEvent::Tick { now, dice });
            let claimant = Claimant {
                process,
                at: from,
                copied: Some(Copied::AtRest),
                is_older: false,
            };
            let judged = match machine.judge_process(&n2, claimant, answerer, false) {
                Ok(()) => "taken",
                Err(Refusal::Copied { original, .. }) if original == old => "copy",
                Err(Refusal::NameContested { .. }) => "contested",
                Err(other) => panic!("{other}"),
            };
            assert_eq!(
                judged, expected,
                "after {at} s, process {process}: {answerer:?}"
            );
        }
    }

    /// Nobody answers where the member was: which copies of its data directory may take its place.
    #[test]
    fn a_copy_from_which_its_member_may_have_gone_on_does_not_take_its_place() {
        use Copied::{Accepted, AtRest, InUse};
        let rows = [
            // The copy, whether a later start was seen, whether this node is a copy too.
            (Some(AtRest), false, false, true),
            (Some(AtRest), true, false, false),
            (Some(InUse), false, false, false),
            (Some(InUse), true, true, true),
            (Some(AtRest), true, true, true),
            (Some(Accepted), true, false, true),
            // The same directory, put back to an earlier time, or with another address.
            (None, true, false, false),
            (None, false, false, true),
        ];
        let n2 = member("n2");
        for (copied, is_older, among_copies, expected) in rows {
            let mut machine = n1();
            let mut judged = |now| {
                let (now, dice) = (Duration::from_secs(now), 0);
                machine.handle(LifecycleEvent::Tick { now, dice });
                let claimant = Claimant {
                    process: 1,
                    at: "elsewhere:8082",
                    copied,
                    is_older,
                };
                machine.judge_process(&n2, claimant, Answerer::Nobody, among_copies)
            };
            let refused = matches!(judged(0), Err(Refusal::Outdated { .. }));
            let row = (copied, is_older, among_copies);
            assert_eq!(
                (!refused, judged(9).is_ok()),
                (expected, expected),
                "{row:?}"
            );
        }
    }

    #[test]
    fn a_copy_is_known_by_its_place_until_an_operator_has_accepted_it() {
        use Copied::{Accepted, AtRest, InUse, Refused};
        let rows = [
            (None, false, false, None),
            (None, true, true, Some(AtRest)),
            (Some(Accepted), true, false, Some(InUse)),
            (Some(InUse), false, true, Some(InUse)),
            (Some(Refused), false, true, Some(Accepted)),
        ];
        for (before, is_elsewhere, was_stopped, expected) in rows {
            let now = Copied::at_start(before, is_elsewhere, was_stopped);
            assert_eq!(now, expected, "{before:?}");
        }
    }
}
