//! Changes of the members as an operator asks for them.

use serde::Deserialize;

use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Departure, Member, MemberChange, PlanError, Ring};
use crate::http::api_error::{ApiError, Code, excerpt};

/// The name of a node.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Name(pub(super) NodeId);

impl TryFrom<String> for Name {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, &'static str> {
        let id = NodeId::new(&name);
        id.map(Self).or(Err("not the name of a node"))
    }
}

/// A change that is to be staged.
#[derive(Debug, Deserialize)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum Wanted {
    Leave {
        node: Name,
    },
    Replace {
        old: Name,
        new: Name,
    },
    Forget {
        node: Name,
        #[serde(default, rename = "accept_data_loss")]
        accept: bool,
    },
    Weight {
        node: Name,
        weight: u32,
    },
    Zone {
        node: Name,
        /// A zone is named as a node is.
        zone: Name,
    },
}

impl Wanted {
    /// Whether the operator has accepted the possible data loss.
    pub(super) fn accepts_loss(&self) -> bool {
        match self {
            Self::Forget { accept, .. } => *accept,
            Self::Leave { .. } | Self::Replace { .. } | Self::Weight { .. } | Self::Zone { .. } => {
                true
            }
        }
    }

    /// The change of this ring; `None` if it has been made, or is being made. A node whose name is a
    /// member's again, of another data directory, is not gone: that it goes is a new wish.
    pub(super) fn on(self, ring: &Ring) -> Result<Option<MemberChange>, ApiError> {
        Ok(match self {
            Self::Leave { node } if ring.is_gone(&node.0, Departure::Left) => None,
            Self::Leave { node } => Some(MemberChange::Leave(node.0)),
            Self::Forget { node, .. } if ring.is_gone(&node.0, Departure::Forgotten) => None,
            Self::Forget { node, .. } => Some(MemberChange::Forget(node.0)),
            Self::Replace { old, new } if is_replaced(ring, &old.0, &new.0) => None,
            Self::Replace { old, new } => {
                let (old, new) = (old.0, staged(ring, &new.0)?);
                Some(MemberChange::Replace { old, new })
            }
            // A ring refuses to be given the weight or zone that it has.
            Self::Weight { weight: 0, .. } => {
                let why = "weight must be a positive integer or null";
                return Err(Code::FieldInvalid.about(why));
            }
            Self::Weight { node, weight } => {
                let node = node.0;
                Some(MemberChange::Weight { node, weight })
            }
            Self::Zone { node, zone } => {
                let (node, zone) = (node.0, zone.0.to_string());
                Some(MemberChange::Zone { node, zone })
            }
        })
    }
}

fn is_replaced(ring: &Ring, old: &NodeId, new: &NodeId) -> bool {
    // The ring records a new member's join only while the change is under way.
    let mut before = ring.membership.under_way.iter().flat_map(|c| &c.before);
    let was_there = ring.is_leaving(old) && before.any(|m| m.id == *new);
    let is_there = ring.member(new).is_some() && !ring.is_leaving(new);
    ring.is_gone(old, Departure::Replaced) && is_there && !was_there
}

/// The node that has asked to join, and takes the place of another one.
fn staged(ring: &Ring, name: &NodeId) -> Result<Member, ApiError> {
    if ring.member(name).is_some() {
        return Err(Code::ChangeRefused.about(PlanError::AlreadyMember(name.clone())));
    }
    for change in &ring.membership.staged {
        if let MemberChange::Join(member) | MemberChange::Replace { new: member, .. } = change
            && member.id == *name
        {
            return Ok(member.clone());
        }
    }
    let name = excerpt(name.as_str().as_bytes());
    Err(Code::NotStaged.saying(format!(
        "{name} is not staged: start it without --auto-commit and with the cluster's --seeds, and \
         repeat this when the plan shows it"
    )))
}
