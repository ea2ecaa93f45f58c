//! The errors that say what has become of a command which the cluster could not complete.

use crate::arguments::{TIME_UNKNOWN, fixed};
use crate::dynamo::coordinator::{Applied, Failure};
use crate::dynamo::key::Key;
use crate::dynamo::ring::awaiting_level;
use crate::dynamo::sites::SiteRefusal;
use crate::reply::RespReply;

pub const UNKNOWN: RespReply =
    fixed("ERR the outcome is unknown: the command may have been applied");

/// How the refusal of a command begins that needs too much of a huge key.
const HUGE_KEY: &str = "UNSUPPORTED the key is too large to take all or this many of its";
const NO_MAJORITY: &str = "the key is strong, and no majority of the shard answered";

/// The refusal of what must not run command by command.
pub fn not_atomic(what: &str, why: &str) -> RespReply {
    RespReply::error(format!(
        "UNSUPPORTED this {what} cannot be atomic, since {why}; nothing was applied"
    ))
}

/// The node sends a command again that has this reply. A client gets it only if that has not helped for some seconds.
pub const MOVED: RespReply = fixed(
    "TRYAGAIN a key is moving between the ring and the shard, and nothing was applied; see `quorate strong list`",
);

/// The answer to a failure. Clients repeat `TRYAGAIN` and `LOADING` by themselves, so only a command
/// that was not applied gets them.
pub fn failure_reply(failure: &Failure) -> RespReply {
    let code = failure.code();
    let silence = failure
        .silence()
        .map_or_else(String::new, |it| format!(": {it}"));
    RespReply::error(match failure {
        Failure::NoMajority(_, Applied::Unknown, _) => format!(
"ERR the outcome is unknown: the command may have been applied ({code}); {NO_MAJORITY}{silence}"
),
Failure::NoMajority(..) => format!("TRYAGAIN {NO_MAJORITY}, so nothing was applied ({code}){silence}"),
_ if failure.applied() == Applied::Unknown => {
            format!("ERR the outcome is unknown: the command may have been applied ({code}){silence}")
        }
        Failure::TimeUnknown => return TIME_UNKNOWN,
        Failure::Moved => return MOVED,
        Failure::Site(why @ SiteRefusal::Copying) => format!("LOADING {why}"),
        Failure::Site(why) => format!("TRYAGAIN {why}"),
        Failure::NotServing => "LOADING this node is not ready to serve".to_owned(),
        Failure::Overloaded => {
            "TRYAGAIN this node has reached its limit of concurrent requests, or of memory for large ones".to_owned()
        }
        Failure::QuorumNotMet(..) | Failure::Contested(_) | Failure::DeadlineExceeded(_) | Failure::SitesLate => {
            format!("TRYAGAIN too few replicas answered, and nothing was applied ({code}){silence}")
        }
        Failure::StorageFull(_) => "OOM the disks of too many replicas are full".to_owned(),
        Failure::OnShard(why) => format!("UNSUPPORTED {why}"),
        Failure::CacheFull(why) => format!("OOM {why}"),
        Failure::AwaitsLevel(member) => format!("TRYAGAIN {}", awaiting_level(member)),
        Failure::Huge(of) => format!(
    "{HUGE_KEY} {} in one command, and nothing was applied; use {}, or name fewer at once",
    of.form().redis_nouns[1],
    of.form().redis_in_parts
),
Failure::Refused(..) | Failure::NotStrong => format!("ERR the command was refused ({code})"),
    })
}

/// The error of a command that may have changed some of its keys. No client repeats it by itself.
pub fn in_part(error: &RespReply) -> RespReply {
    let RespReply::Error(why) = error else {
        return error.clone();
    };
    RespReply::error(format!(
        "ERR the command may have been applied in part; one key failed with: {why}"
    ))
    .unsupported_if(error.is_unsupported())
}

/// The most characters of a key that an error shows.
const SHOWN_CHARACTERS: usize = 200;

/// A key in an error. The log leaves out what stands in double quotes.
pub fn shown(key: &Key) -> String {
    let name = String::from_utf8_lossy(key.as_bytes());
    format!(
        "{:?}",
        name.chars().take(SHOWN_CHARACTERS).collect::<String>()
    )
}
