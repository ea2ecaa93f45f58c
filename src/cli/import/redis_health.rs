//! Decides whether a Redis server has current data, and explains its errors.

use std::io;

use super::redis_url::RedisUrl;
use crate::client::redis::RedisValue;
use crate::terminal::printable;

const SENTINEL: &str = "it is a Sentinel, which has no data: use the address of the \
    primary, which the command SENTINEL MASTERS shows";
const LOADING: &str = "it is still loading its data: try again when it has finished";
const LINK_DOWN: &str = "it is a replica that is not in sync with its primary, so its data may be \
    stale or incomplete: import from the primary, or wait for master_link_status:up in INFO. If the \
    primary is lost, send REPLICAOF NO ONE to the replica first";
const LINK_UNKNOWN: &str = "it is a replica, and without INFO its link to the primary cannot be \
    checked: allow the user +info, or import from the primary";
const OTHER_SHARD: &str =
    "another server of the cluster has this key: import from each primary while no slots move";
const PERMISSIONS: &str = "the user needs the ACL rules ~* +@read +select +info";
pub(in crate::cli) const FIELD_LIFETIMES: &str =
    "some hashes have fields with their own lifetimes; those lifetimes are not copied";

/// The lines of `INFO` that rule out an import, each with its reason.
const UNFIT: [(&str, &str); 5] = [
    ("redis_mode:sentinel", SENTINEL),
    ("server_mode:sentinel", SENTINEL),
    ("master_link_status:down", LINK_DOWN),
    ("loading:1", LOADING),
    ("async_loading:1", LOADING),
];

/// An import does without `INFO` if the URL names a database.
pub(super) fn check_refused_info(why: &str, url: &RedisUrl) -> io::Result<()> {
    if why.starts_with("NOAUTH") {
        return Err(io::Error::other(
            "it requires a password: set REDISCLI_AUTH, or use redis://USER:PASSWORD@HOST",
        ));
    }
    url.database.map(drop).ok_or_else(|| {
        io::Error::other(format!(
            "it does not list its databases ({}): specify one, as in redis://HOST/0",
            printable(why.trim_end())
        ))
    })
}

/// Refuses a server by its answer to `INFO`.
pub(super) fn check_info(info: &str) -> io::Result<()> {
    let unfit = (UNFIT.iter()).find(|(sign, _)| info.lines().any(|line| line == *sign));
    unfit.map_or(Ok(()), |(_, why)| Err(io::Error::other(*why)))
}

/// Refuses a server by its answer to `HELLO`, which needs no permission.
pub(super) fn check_hello(hello: &RedisValue) -> io::Result<()> {
    let RedisValue::Array(fields) = hello else {
        return Ok(());
    };
    let has = |name: &'static str, value: &'static str| {
        let pair = [name, value].map(|text| RedisValue::Bulk(text.into()));
        fields.chunks(2).any(|field| field == pair)
    };
    if has("mode", "sentinel") {
        return Err(io::Error::other(SENTINEL));
    }
    if has("role", "replica") {
        return Err(io::Error::other(LINK_UNKNOWN));
    }
    Ok(())
}

/// What to do about an error of Redis.
pub(super) fn advice(error: &str) -> Option<&'static str> {
    match error.split(' ').next()? {
        "LOADING" => Some(LOADING),
        "MASTERDOWN" => Some(LINK_DOWN),
        "MOVED" | "ASK" => Some(OTHER_SHARD),
        "NOPERM" => Some(PERMISSIONS),
        _ => None,
    }
}

/// A warning if `INFO` counts hashes whose fields expire, as from Redis 7.4 and Valkey 9 on, in
/// this database or else in any.
pub(super) fn field_lifetimes(info: &str, only: Option<u8>) -> Option<&'static str> {
    let start = only.map_or_else(|| "db".to_owned(), |number| format!("db{number}:"));
    let databases = info.lines().filter(|line| line.starts_with(&start));
    let mut counts = databases.filter_map(|line| {
        line.split_once(",subexpiry=")
            .or(line.split_once(",keys_with_volatile_items="))
    });
    (counts.any(|(_, count)| !count.starts_with('0'))).then_some(FIELD_LIFETIMES)
}

/// The lines of `INFO` that change whenever the server may have lost data: in a restart, and when a
/// replica follows a primary that has restarted.
pub(super) fn history(info: &str) -> String {
    let is_replica = info.lines().any(|line| line == "role:slave");
    let lines = info.lines().filter(|line| {
        line.starts_with("run_id:") || is_replica && line.starts_with("master_replid:")
    });
    lines.collect()
}

/// The number after this start of a line of `INFO`, such as `evicted_keys:`; 0 without such a line.
pub(in crate::cli) fn figure(info: &str, start: &str) -> u64 {
    let rest = info.lines().find_map(|line| line.strip_prefix(start));
    rest.and_then(|rest| rest.split(',').next()?.parse().ok())
        .unwrap_or(0)
}

/// Each database with its number of keys, from the lines of `INFO` such as `db3:keys=7,expires=0`.
pub(super) fn database_sizes(info: &str, only: Option<u8>) -> impl Iterator<Item = (u32, u64)> {
    let sizes = info.lines().filter_map(|line| {
        let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        number
            .parse()
            .ok()
            .zip(rest.split(',').next()?.parse().ok())
    });
    sizes.filter(move |(number, _)| only.is_none_or(|only| *number == u32::from(only)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_of_fields_are_reported_for_the_imported_databases() {
        let info = "db1:keys=2,expires=0,avg_ttl=0,subexpiry=0\r\n\
            db12:keys=2,expires=0,avg_ttl=0,subexpiry=10\r\n";
        for (only, is_reported) in [(None, true), (Some(12), true), (Some(1), false)] {
            assert_eq!(field_lifetimes(info, only).is_some(), is_reported);
            let valkey = info.replace("subexpiry", "keys_with_volatile_items");
            assert_eq!(field_lifetimes(&valkey, only).is_some(), is_reported);
        }
    }
}
