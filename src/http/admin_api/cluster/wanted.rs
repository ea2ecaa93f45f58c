//! Membership changes, as an operator requests them.

use serde::Deserialize;

use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Departure, Member, MemberChange, PlanError, Ring};
use crate::http::api_error::{ApiError, Code, excerpt};

/// A change that is to be staged.
#[derive(Debug, Clone, Deserialize)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
pub(super) enum WantedChange {
    Leave {
        node: NodeId,
    },
    Replace {
        old: NodeId,
        new: NodeId,
    },
    Forget {
        node: NodeId,
        #[serde(default, rename = "accept_data_loss")]
        accept: bool,
    },
    Weight {
        node: NodeId,
        weight: u32,
    },
    Zone {
        node: NodeId,
        /// A zone's name follows the rules for node names.
        zone: NodeId,
    },
}

impl WantedChange {
    /// Whether the operator has accepted the possible data loss.
    pub(super) fn accepts_loss(&self) -> bool {
        match self {
            Self::Forget { accept, .. } => *accept,
            Self::Leave { .. } | Self::Replace { .. } | Self::Weight { .. } | Self::Zone { .. } => {
                true
            }
        }
    }

    /// The change to stage in this ring; `None` if it is done or under way. A departed node may
    /// have rejoined under its name with another data directory. Its removal is then a new change.
    pub(super) fn into_change(self, ring: &Ring) -> Result<Option<MemberChange>, ApiError> {
        Ok(match self {
            Self::Leave { node } if ring.is_gone(&node, Departure::Left) => None,
            Self::Leave { node } => Some(MemberChange::Leave(node)),
            Self::Forget { node, .. } if ring.is_gone(&node, Departure::Forgotten) => None,
            Self::Forget { node, .. } => Some(MemberChange::Forget(node)),
            Self::Replace { old, new } if is_replaced(ring, &old, &new) => None,
            Self::Replace { old, new } => {
                let new = staged(ring, &old, &new)?;
                Some(MemberChange::Replace { old, new })
            }
            // The ring itself refuses a weight or zone that is unchanged.
            Self::Weight { weight: 0, .. } => {
                let why = "weight must be a positive integer or null";
                return Err(Code::FieldInvalid.about(why));
            }
            Self::Weight { node, weight } => Some(MemberChange::Weight { node, weight }),
            Self::Zone { node, zone } => {
                let zone = zone.to_string();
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

/// The staged node that is to replace `old`.
fn staged(ring: &Ring, old: &NodeId, name: &NodeId) -> Result<Member, ApiError> {
    if ring.member(name).is_some() {
        let why = PlanError::AlreadyMember(name.clone());
        if old == name || !ring.voters().any(|member| member.id == *old) {
            return Err(Code::ChangeRefused.about(why));
        }
        return Err(Code::ChangeRefused.about(format_args!(
            "{why}, and only a node that was started with --auto-commit false can replace another. \
             To remove {old} all the same, whether it runs or not: quorate cluster transfers \
             --wait, then quorate cluster leave {old}, then quorate cluster commit --wait"
        )));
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
        "{name} is not staged: start it with the cluster's --seeds and --auto-commit false, \
         then retry when the plan shows it"
    )))
}
