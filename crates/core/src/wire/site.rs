//! The messages between sites, and those that the members of one site exchange about them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::home::{HomeAnswer, HomeCall};
use super::state::decode_stamp;
use crate::dynamo::ring::ExpiryRule;
use crate::dynamo::sites::{Envelope, Fence, LinkRefusal, SiteName};
use crate::dynamo::version::WriteStamp;

/// Where a site listener takes a [`SiteCall`].
pub const SITE_PATH: &str = "/site/v1/call";
/// Where it answers with an [`Invitation`](crate::dynamo::sites::Invitation), to a cluster that has no list yet.
pub const INVITATION_PATH: &str = "/site/v1/list";
/// Where a peer listener takes a [`MemberCall`].
pub const MEMBER_PATH: &str = "/peer/v1/site";
/// Where it takes an [`OwnerCall`], with the caller's epoch.
pub const OWNER_PATH: &str = "/peer/v1/site/owner";
/// The name of the metadata that holds a [`StoredLinks`].
pub const META_LINKS: &str = "links";

/// Keys and their encoded states.
pub type KeyStates = Vec<(Bytes, Bytes)>;
/// The addresses of site listeners, by site.
pub type SiteAddresses = BTreeMap<SiteName, Vec<String>>;

/// What a node stores about sites, beside its ring.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredLinks {
    pub fence: Fence,
    /// Set by a restore.
    pub is_restored: bool,
    /// What the other sites have last told.
    pub addresses: SiteAddresses,
}

/// A call to any node of another site.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SiteCall(pub Envelope, pub SiteQuestion);

/// The reply. It has an envelope once the node knows its site's fence.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SiteReply(pub Option<Envelope>, pub Result<SiteAnswer, LinkRefusal>);

/// What another site is asked.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteQuestion {
    /// Asks for [`SiteAnswer::Hello`].
    Hello,
    /// Asks for [`SiteAnswer::Progress`].
    Progress,
    /// States or excerpts for W replicas each. Those that fail are [`SiteAnswer::Differing`].
    Merge(KeyStates),
    /// Partitions and the digests of their shared keys. Asks for [`SiteAnswer::Roots`].
    Roots(Vec<(u16, u64)>),
    /// The floors that all members must store.
    Floors(BTreeMap<SiteName, u64>),
    /// A question for an owner of this partition.
    Owner(u16, OwnerQuestion),
    /// A client's request for the key's home.
    Home(HomeCall),
    /// Keys of large records. Asks for [`SiteAnswer::Contexts`].
    Contexts(Vec<Bytes>),
    /// A key, and the encoded state and the digests of a [`RecordPatch`](crate::dynamo::sites::RecordPatch).
    ///
    /// The answer is [`SiteAnswer::Differing`] with the buckets that differ. Its list is empty once W replicas have
    /// merged the record.
    Patch(Bytes, Bytes, Vec<u64>),
}

/// A question about one partition. Unless it says otherwise, the answer is [`SiteAnswer::Differing`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnerQuestion {
    /// Leaves and the digests of their shared keys.
    Leaves(Vec<(u16, u64)>),
    /// Keys and the digests of their records.
    Keys(Vec<(Bytes, u64)>),
    /// The same, with the moment up to which their values are to be removed as expired.
    Expired(Vec<(Bytes, u64, u64)>),
    /// Tombstones that all owners must hold. Asks for [`SiteAnswer::Confirmed`].
    Confirm(KeyStates),
    /// Tombstones to remove.
    Forget(KeyStates),
}

/// The answer to a [`SiteQuestion`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteAnswer {
    Hello {
        /// The site listeners of the members.
        addresses: Vec<String>,
        /// The site's time, in milliseconds since 1970.
        time: Option<u64>,
        /// Its rules for shared keys.
        rules: Vec<ExpiryRule>,
    },
    /// The site cannot answer this question at the moment.
    Later,
    /// Whether the caller has all that the site had when it learned of the caller's token, and the
    /// finished and all comparisons of partitions.
    Progress(bool, (usize, usize)),
    /// The places of the entries that differ, or that have failed.
    Differing(Vec<usize>),
    /// The partitions that differ, and those that could not be compared.
    Roots(Vec<u16>, Vec<u16>),
    Confirmed(Confirmation),
    Home(HomeAnswer),
    /// For each key, the encoded context that W replicas have, as far as the site can tell.
    Contexts(Vec<Bytes>),
}

/// One site's word that all its owners hold some tombstones.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Confirmation {
    /// The places of those that they do not hold exactly.
    pub differing: Vec<usize>,
    /// The site's mark afterwards.
    pub mark: u64,
    /// Its grace period.
    pub grace: Duration,
}

/// A call within a site. The answer is a [`MemberReport`](crate::dynamo::sites::MemberReport).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MemberCall {
    /// The epoch that the caller knows.
    pub epoch: u64,
    /// Numbers to store first.
    pub fence: Option<Fence>,
}

/// Another site's question, passed on to an owner.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnerCall {
    Roots(Vec<(u16, u64)>),
    Partition(u16, OwnerQuestion),
    /// Asks for [`SiteAnswer::Differing`], with one entry if the node has a value under these prefixes.
    HoldsAny(Vec<String>),
}

impl SiteQuestion {
    /// The highest stamp of the states that it carries.
    pub fn highest_stamp(&self) -> Option<WriteStamp> {
        match self {
            Self::Merge(states)
            | Self::Owner(_, OwnerQuestion::Confirm(states) | OwnerQuestion::Forget(states)) => {
                states.iter().map(|(_, state)| decode_stamp(state)).max()
            }
            Self::Patch(_, part, _) => Some(decode_stamp(part)),
            Self::Hello
            | Self::Progress
            | Self::Roots(_)
            | Self::Floors(_)
            | Self::Owner(..)
            | Self::Home(_)
            | Self::Contexts(_) => None,
        }
    }

    /// The keys that it names, except that of a [`HomeCall`].
    pub fn keys(&self) -> Vec<&Bytes> {
        match self {
            Self::Merge(states)
            | Self::Owner(_, OwnerQuestion::Confirm(states) | OwnerQuestion::Forget(states)) => {
                states.iter().map(|(key, _)| key).collect()
            }
            Self::Owner(_, OwnerQuestion::Keys(keys)) => keys.iter().map(|(key, _)| key).collect(),
            Self::Owner(_, OwnerQuestion::Expired(keys)) => {
                keys.iter().map(|(key, ..)| key).collect()
            }
            Self::Contexts(keys) => keys.iter().collect(),
            Self::Patch(key, ..) => vec![key],
            Self::Hello
            | Self::Progress
            | Self::Roots(_)
            | Self::Floors(_)
            | Self::Owner(_, OwnerQuestion::Leaves(_))
            | Self::Home(_) => Vec::new(),
        }
    }
}
