//! Rings, values and luck for the tests of all crates.

#![allow(
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "a failure here fails the test"
)]

use std::ops::Range;

use super::key::{PARTITIONS, Partition, fnv1a64};
use super::node_id::{Incarnation, NodeId};
use super::record::{Body, Sibling};
use super::replica_state::View;
use super::ring::{
    Addresses, Change, ClusterId, Level, Member, MembershipState, Placement, Ring, plan,
};
use super::version::{Dot, RequestId, WriterId};

/// The seeds that a test runs: an eighth of them, or all if the variable `ALL_SEEDS` is set.
pub fn seeds(all: u64) -> Range<u64> {
    let is_long = std::env::var_os("ALL_SEEDS").is_some();
    0..if is_long { all } else { all.div_ceil(8) }
}

pub fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// A member whose data directory is named after the node. Its weight leaves little to one who joins
/// with the weight 1, which keeps planning cheap.
pub fn member(name: &str) -> Member {
    let at = |port: u16| format!("{name}:{port}");
    Member {
        id: id(name),
        data_id: fnv1a64(name.as_bytes()),
        zone: "z".into(),
        weight: 100,
        addresses: Addresses {
            client: at(8080),
            admin: at(8081),
            peer: at(8082),
        },
    }
}

pub fn join(name: &str) -> Change {
    Change::Join(member(name))
}

/// The first ring of these founders.
pub fn ring(names: &[&str]) -> Ring {
    let found = Change::Found {
        cluster: ClusterId(7),
        replicas: 3,
        members: names.iter().map(|n| member(n)).collect(),
    };
    plan(None, &found).unwrap().at_level(Level::NEWEST)
}

/// A ring at epoch 5 in which every partition has the same owners.
pub fn owned_by(owners: &[&str], incoming: Option<&[&str]>) -> Ring {
    let ids = |names: &[&str]| names.iter().map(|name| id(name)).collect();
    let placement = Placement {
        owners: ids(owners),
        incoming: incoming.map(ids),
    };
    Ring {
        cluster: ClusterId(1),
        epoch: 5,
        replicas: 3,
        members: Vec::new(),
        placements: vec![placement; usize::from(PARTITIONS)],
        membership: MembershipState::default(),
    }
    .at_level(Level::NEWEST)
}

/// The same ring, in which all keys are strong since its own era.
pub fn all_strong(mut ring: Ring) -> Ring {
    let (prefix, since) = (String::new(), Some(ring.era()));
    ring.membership.strong.prefixes = vec![prefix.clone()];
    ring.membership.strong.spans = vec![super::ring::StrongSpan { prefix, since }];
    ring
}

/// The partitions of which something is so.
pub fn all(view: &View, is_so: fn(&View, Partition) -> bool) -> Vec<Partition> {
    Partition::all()
        .filter(|partition| is_so(view, *partition))
        .collect()
}

/// The first write of the incarnation `n`.
pub fn sibling(n: u64, body: Body) -> Sibling {
    let writer = WriterId {
        incarnation: Incarnation(n),
        ordinal: 1,
    };
    Sibling {
        dot: Dot { writer, n: 1 },
        body,
        request: RequestId {
            id: n.into(),
            fingerprint: 0,
        },
        written: 0,
    }
}

/// Numbers that look random and depend on the seed alone (splitmix64).
pub struct Dice(pub u64);

impl Dice {
    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Below `n`.
    pub fn below(&mut self, n: usize) -> usize {
        usize::try_from(self.roll() % n as u64).unwrap()
    }

    /// True in `percent` of a hundred rolls.
    pub fn hits(&mut self, percent: u64) -> bool {
        self.roll() % 100 < percent
    }
}

/// A rule that may evict any key with the prefix. Without a size, the rule exempts those keys from eviction.
pub fn cache_rule(prefix: &str, size: Option<u64>) -> super::ring::CacheRule {
    super::ring::CacheRule {
        prefix: prefix.to_owned(),
        size,
        only_expiring: false,
    }
}
