//! Tells the operator which commands clients have missed. Only names from this list are shown, since
//! any other word may be a secret that was typed in the wrong place.

use bytes::Bytes;
use slog::warn;

use super::arguments::is;
use super::reply::RespReply;
use super::server::RespServer;

/// The commands of Redis and of its common modules that Quorate lacks.
const MISSING: &str = "acl bgrewriteaof bgsave blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin \
    client|caching client|getredir client|no-evict client|no-touch client|pause client|reply client|tracking \
    client|unblock client|unpause cluster config|resetstat config|rewrite config|set debug dump failover fcall \
    fcall_ro function geoadd geodist geohash geopos georadius georadiusbymember geosearch geosearchstore hexpire \
    hexpireat hexpiretime hgetdel hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl lastsave latency \
    lcs lindex linsert llen lmove lmpop lolwut lpop lpos lpush lpushx lrange lrem lset ltrim memory|doctor \
    memory|stats migrate module monitor move object pfadd pfcount pfmerge psync pubsub|shardchannels \
    pubsub|shardnumsub readonly readwrite replconf replicaof restore role rpop rpoplpush rpush rpushx save \
    script|debug sentinel shutdown slaveof sort sort_ro spublish ssubscribe sunsubscribe swapdb sync waitaof \
    xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim \
    zdiffstore zintercard zinterstore zmpop zpopmax zpopmin zrangestore zunionstore bf.add bf.exists ft.create \
    ft.search json.del json.get json.set ts.add ts.range";

/// Begins the error of a script that has called a missing command. Its name follows.
const IN_SCRIPT: &str = "ERR Unknown Redis command called from script: Quorate lacks ";

/// The error for a script's command, if Redis has it.
pub(super) fn missing_in_script(args: &[Bytes]) -> Option<RespReply> {
    missing(args).map(|name| RespReply::error(format!("{IN_SCRIPT}{name}")))
}

fn missing(args: &[Bytes]) -> Option<&'static str> {
    MISSING.split(' ').find(|name| {
        let mut words = args.iter();
        name.split('|')
            .all(|part| words.next().is_some_and(|word| is(word, part)))
    })
}

impl RespServer {
    /// Counts the missing command that has failed a script, which may have run on another node.
    pub(super) fn note_script_reply(&self, reply: &[u8]) {
        let error = reply.strip_prefix(b"-");
        if let Some(rest) = error.and_then(|it| it.strip_prefix(IN_SCRIPT.as_bytes())) {
            let words = rest.split(|byte| b"| \r".contains(byte)).take(2);
            self.note_unsupported(&words.map(Bytes::copy_from_slice).collect::<Vec<_>>());
        }
    }

    /// Counts a refused command if Redis has it, and logs the first of each name.
    pub(super) fn note_unsupported(&self, args: &[Bytes]) {
        if let Some(name) = missing(args)
            && self.counts.missed(name) == 1
        {
            warn!(self.log, "a Redis client has sent a command that Quorate lacks"; "quorate.redis.command" => name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::table::COMMANDS;

    #[test]
    fn no_missing_command_exists_and_other_words_are_not_named() {
        assert!(
            COMMANDS
                .iter()
                .all(|command| MISSING.split(' ').all(|name| name != command.name))
        );
        let named =
            |words: &'static str| missing(&words.split(' ').map(Bytes::from).collect::<Vec<_>>());
        assert_eq!(named("LPUSH a b"), Some("lpush"));
        assert_eq!(named("Config SET a b"), Some("config|set"));
        assert_eq!([named("config"), named("s3cret")], [None, None]);
    }
}
