//! Which keys of the shard sites may share.

use super::{Ring, Strength};
use crate::dynamo::shard_scope::{DATABASE_PREFIXES, ShardRefusal, database_of};
use crate::dynamo::sites::{Linking, SiteList};

pub const LACK_OF_HOME: ShardRefusal = ShardRefusal(
    "sharing them without a home; first run `quorate site home PREFIX SITE` with a site that stays, or `quorate strong remove PREFIX`",
);

/// The prefixes at which the sharing of the keys of Redis databases may change.
fn shared_borders(list: &SiteList) -> impl Iterator<Item = &str> {
    let named = list.shared.all().iter().chain(list.homes.keys());
    let borders = named.map(String::as_str).chain(DATABASE_PREFIXES);
    borders.filter(|it| list.shared.has(it.as_bytes()))
}

/// The prefixes of the shard's keys that the sites share. Those are the shared keys of Redis databases that have a home.
pub fn shared_on_shard(linking: &Linking) -> impl Iterator<Item = &str> {
    let list = &linking.list;
    shared_borders(list).filter(|it| {
        let border = it.as_bytes();
        list.sites.len() > 1 && database_of(border).is_some() && list.home_of(border).is_some()
    })
}

/// Whether the sites of this list share keys of the shard.
pub fn shares_shard_keys(linking: &Linking) -> bool {
    shared_on_shard(linking).next().is_some()
}

/// Refuses a ring under which two sites could keep a shared key in different engines. A shared key is on the shard exactly
/// if it is in a Redis database and has a home. A site that is alone may still move its keys, and needs no home.
pub fn check_sharing(ring: &Ring) -> Result<(), ShardRefusal> {
    let Some(list) = ring.membership.linking.as_ref().map(|it| &it.list) else {
        return Ok(());
    };
    if !ring.has_shard() {
        return check_former_sharing(ring, list);
    }
    let (table, is_alone) = (ring.key_table(), list.sites.len() == 1);
    let borders = shared_borders(list).chain(table.borders());
    for border in borders.map(str::as_bytes).filter(|it| list.shared.has(it)) {
        let home = list.home_of(border).map(|it| list.sites.contains(it.1));
        let why = match (table.strength(border), database_of(border), home) {
            (Strength::Starting | Strength::Ending, ..) if !is_alone => {
                "moving keys that other sites share"
            }
            (Strength::Starting | Strength::Strong, None, _) => {
                "sharing strong keys outside the Redis databases"
            }
            (Strength::Ordinary | Strength::Ending, Some(_), Some(_)) => {
                "an exception for keys that have a home"
            }
            (Strength::Starting | Strength::Strong, ..) if !home.unwrap_or(is_alone) => {
                LACK_OF_HOME.0
            }
            _ => continue,
        };
        return Err(ShardRefusal(why));
    }
    Ok(())
}

/// The upgrade leaves shared keys on the ring, which serves neither strong keys nor Redis keys with a home.
fn check_former_sharing(ring: &Ring, list: &SiteList) -> Result<(), ShardRefusal> {
    let must_move = |key: &[u8]| {
        let has_home = database_of(key).is_some() && list.home_of(key).is_some();
        list.shared.has(key) && (has_home || ring.strength(key) != Strength::Ordinary)
    };
    let mut borders = shared_borders(list).chain(ring.strengths().into_iter().map(|it| it.0));
    if borders.any(|it| must_move(it.as_bytes())) {
        return Err(ShardRefusal(
            "upgrading a site that shares strong keys, or Redis keys that have a home",
        ));
    }
    Ok(())
}
