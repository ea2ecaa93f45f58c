//! The commands that Redis has and Quorate lacks.

use bytes::Bytes;

use crate::arguments::is;
use crate::reply::RespReply;

/// The commands of Redis and of its common modules that Quorate lacks.
const MISSING: &str = "acl bgrewriteaof bgsave client|no-evict client|no-touch \
    client|pause client|reply client|unblock client|unpause cluster \
    config|resetstat config|rewrite config|set debug dump failover fcall fcall_ro function \
    geoadd geodist geohash geopos georadius georadiusbymember geosearch geosearchstore hexpire \
    hexpireat hexpiretime hgetdel hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex \
    httl lastsave latency lcs lolwut memory|doctor memory|stats migrate module monitor move \
    object|freq object|idletime object|refcount psync readonly readwrite \
    replconf replicaof restore save script|debug shutdown slaveof sort sort_ro swapdb sync \
    waitaof bf.add bf.exists ft.create ft.search json.del json.get json.set ts.add ts.range";

/// Those among them with which Redis 7.0 can write.
const WRITES: &str = "fcall function|delete function|flush function|load function|restore geoadd georadius \
    georadiusbymember geosearchstore migrate move restore sort swapdb";

/// Those with which it reads. Clients probe with the rest, or 7.0 lacks it too.
const READS: &str = "dump fcall_ro geodist geohash geopos geosearch lcs object|freq object|idletime \
    object|refcount sort_ro";

/// Follows the code in the error of a script that has called a missing command. Its name follows.
const IN_SCRIPT: &str = "Unknown Redis command called from script: Quorate lacks ";

/// The name in a list with which a command begins. Spaces separate the names, and `|` precedes a subcommand.
pub fn listed(list: &'static str, args: &[Bytes]) -> Option<&'static str> {
    list.split(' ').find(|name| {
        let mut words = args.iter();
        name.split('|')
            .all(|part| words.next().is_some_and(|word| is(word, part)))
    })
}

/// Whether Redis 7.0 would write with this command, which Quorate lacks.
pub fn is_missing_write(args: &[Bytes]) -> bool {
    listed(WRITES, args).is_some()
}

/// Whether it would run the command, and with it the other commands of a script or transaction.
pub fn works_in_redis(args: &[Bytes]) -> bool {
    is_missing_write(args) || listed(READS, args).is_some()
}

/// The error for a script's command, if Redis has it.
pub(crate) fn missing_in_script(args: &[Bytes], is_read_only: bool) -> Option<RespReply> {
    let error = RespReply::error(format!("ERR {IN_SCRIPT}{}", listed(MISSING, args)?));
    Some(error.unsupported_if(!is_read_only && works_in_redis(args)))
}

/// The missing command that has failed a script, which may have run on another node.
fn missed_by_script(error: &[u8]) -> Option<&'static str> {
    let text = error.splitn(2, |byte| *byte == b' ').nth(1)?;
    let words = text
        .strip_prefix(IN_SCRIPT.as_bytes())?
        .split(|byte| b"| ".contains(byte));
    listed(
        MISSING,
        &words
            .take(2)
            .map(Bytes::copy_from_slice)
            .collect::<Vec<_>>(),
    )
}

/// The missing command that these words name, or that has caused this error of their script.
pub fn missing_name(args: &[Bytes], error: &[u8]) -> Option<&'static str> {
    listed(MISSING, args).or_else(|| missed_by_script(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::COMMANDS;

    #[test]
    fn no_missing_command_exists_and_other_words_are_not_named() {
        assert!(
            COMMANDS
                .iter()
                .all(|command| MISSING.split(' ').all(|name| name != command.name))
        );
        let named = |words: &'static str| {
            listed(
                MISSING,
                &words.split(' ').map(Bytes::from).collect::<Vec<_>>(),
            )
        };
        assert_eq!(named("SORT a b"), Some("sort"));
        assert_eq!(named("Config SET a b"), Some("config|set"));
        assert_eq!([named("config"), named("s3cret")], [None, None]);
        for name in WRITES.split(' ').chain(READS.split(' ')) {
            let words: Vec<_> = name.split('|').map(Bytes::from).collect();
            assert!(listed(MISSING, &words).is_some(), "{name}");
        }
    }
}
