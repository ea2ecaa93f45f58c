//! What Redis would do and Quorate refuses, and how the operator learns of it. Only names from our own
//! lists are shown, since any other word may be a secret that was typed in the wrong place.

use std::sync::Arc;

use bytes::Bytes;
use slog::{o, warn};

use super::row::RespCommand;
use crate::metrics::redis::MissedKind;
use crate::resp::client::RespClient;
use crate::resp::protocol::arguments::is;
use crate::resp::protocol::reply::RespReply;
use crate::resp::server::RespServer;
use crate::security::tokens::Caller;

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

/// The longest text of an error in the log. A script can make its own.
const LOGGED_BYTES: usize = 200;

fn listed(list: &'static str, args: &[Bytes]) -> Option<&'static str> {
    list.split(' ').find(|name| {
        let mut words = args.iter();
        name.split('|')
            .all(|part| words.next().is_some_and(|word| is(word, part)))
    })
}

/// Whether Redis 7.0 would write with this command, which Quorate lacks.
pub(in crate::resp) fn is_missing_write(args: &[Bytes]) -> bool {
    listed(WRITES, args).is_some()
}

/// Whether it would run the command, and with it the other commands of a script or transaction.
pub(in crate::resp) fn works_in_redis(args: &[Bytes]) -> bool {
    is_missing_write(args) || listed(READS, args).is_some()
}

/// The error for a script's command, if Redis has it.
pub(in crate::resp) fn missing_in_script(args: &[Bytes], is_read_only: bool) -> Option<RespReply> {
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

impl RespServer {
    /// Counts an answer. If it refuses what Redis would do, that is counted too, and logged once for each
    /// command and caller.
    pub(in crate::resp) fn note_answer(
        &self,
        (command, args): (Option<&RespCommand>, &[Bytes]),
        reply: &RespReply,
        (caller, client): (Option<&Arc<Caller>>, &RespClient),
    ) {
        let place = command.map_or_else(|| self.counts.place(args), |it| it.place);
        self.counts.answered(place, reply.is_error());
        let Some(error) = reply.error_text() else {
            return;
        };
        let missing = listed(MISSING, args).or_else(|| missed_by_script(error));
        let missing = missing.or(listed("sentinel", args).filter(|_| self.sentinel.is_none()));
        let is_unsupported = reply.is_unsupported();
        let Some(name) = missing.or(is_unsupported.then(|| self.counts.name(place))) else {
            return;
        };
        let user = caller.map(|caller| caller.name.clone());
        let is_transaction =
            missing.is_none() && String::from_utf8_lossy(error).contains("cannot be atomic");
        let refused = match (is_transaction, is_unsupported) {
            (true, _) => MissedKind::Transaction,
            (false, true) => MissedKind::Write,
            (false, false) => MissedKind::Probe,
        };
        if !self.counts.missed((name, user.clone()), refused) {
            return;
        }
        let ip = client.address.map(|it| it.ip().to_string());
        let log = self.log.new(
            o!("quorate.redis.command" => name, "client.ip" => ip.unwrap_or_default(),
            "user.name" => user.as_deref().unwrap_or("default").to_owned()),
        );
        if missing.is_some() {
            warn!(log, "a Redis client has sent a command that Quorate lacks");
        } else {
            let error = without_keys(error);
            warn!(log, "a Redis client has sent a write that Quorate does not support"; "error.message" => %error);
        }
    }
}

/// An error for the log. Errors show keys in double quotes, and a key may be a secret, such as the id of a session.
fn without_keys(error: &[u8]) -> String {
    let is_quote = |byte: &u8| *byte == b'"';
    let mut error = error.to_vec();
    if let Some((first, last)) =
        (error.iter().position(is_quote)).zip(error.iter().rposition(is_quote))
    {
        error.splice(first..=last, "\"…\"".bytes());
    }
    error.truncate(LOGGED_BYTES);
    String::from_utf8_lossy(&error).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::commands::table::COMMANDS;

    #[test]
    fn a_logged_error_names_no_key() {
        let error =
            br#"it writes the strong key "a\"b" and the key "session:7", which is ordinary"#;
        assert_eq!(
            without_keys(error),
            r#"it writes the strong key "…", which is ordinary"#
        );
        assert_eq!(without_keys(b"no key"), "no key");
    }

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
