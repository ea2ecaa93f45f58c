//! What may differ between an answer of Redis and that of a node. All else must be the same bytes.

use std::time::Duration;

use super::grammar::Args;
use crate::support::redis::Frame;

const YEAR_MILLIS: i64 = 365 * 86_400_000;

/// Dates from this one on come from the command, and not from a clock.
const FIXED_DATES: i64 = 125 * YEAR_MILLIS;

/// A node shortens a lifetime to a hundred years.
const NEAR_LIMIT: i64 = 100 * YEAR_MILLIS;
const BEYOND_LIMIT: i64 = 1000 * YEAR_MILLIS;

/// The command's name in lower case.
pub(super) fn name(args: &Args) -> String {
    String::from_utf8_lossy(&args[0]).to_lowercase()
}

/// Whether the node's answer is as good as that of Redis. The sequence has run for `elapsed`.
pub(super) fn is_alike(args: &Args, redis: &Frame, node: &Frame, elapsed: Duration) -> bool {
    if redis == node {
        return true;
    }
    if redis.is_error() || node.is_error() {
        // A node shows a name in an error as text, where Redis repeats its bytes.
        let repeats_bytes = redis.head.starts_with(b"-NOGROUP") && !redis.head.is_ascii();
        return is_same_error(redis, node) || repeats_bytes && node.head.starts_with(b"-NOGROUP");
    }
    let millis = i64::try_from(elapsed.as_millis()).unwrap() + 1000;
    // `unit` is in milliseconds.
    let is_near = |unit: i64| match (redis.integer(), node.integer()) {
        (Some(a), Some(b)) if a > BEYOND_LIMIT / unit => b > NEAR_LIMIT / unit,
        (Some(a), Some(b)) => {
            a.min(b) > 0 && a < FIXED_DATES / unit && (a - b).abs() <= millis / unit
        }
        _ => false,
    };
    let verb = args.get(1).map(|verb| verb.to_ascii_lowercase());
    match (name(args).as_str(), verb.as_deref()) {
        ("keys" | "hkeys" | "hvals" | "smembers" | "sinter" | "sunion" | "sdiff" | "spop", _) => {
            redis.head == node.head
                && redis.content == node.content
                && sorted(&redis.items, 1) == sorted(&node.items, 1)
        }
        ("hgetall", _) => {
            redis.head == node.head && sorted(&redis.items, 2) == sorted(&node.items, 2)
        }
        ("ttl" | "expiretime", _) => is_near(1000),
        ("pttl" | "pexpiretime", _) => is_near(1),
        ("hello", _) => redis.head == node.head && greeting(redis) == greeting(node),
        ("xinfo" | "xpending", _) => without_ages(args, redis) == without_ages(args, node),
        // These describe the server itself.
        ("time" | "info" | "memory", _)
        | ("client", Some(b"id"))
        | ("command", None | Some(b"count")) => {
            args.len() == 1 && redis.head[0] == node.head[0] || has_same_shape(redis, node)
        }
        _ => false,
    }
}

/// The answer about a stream without the idle times, and without the figures of Redis's tree.
fn without_ages(args: &Args, answer: &Frame) -> Frame {
    let mut answer = answer.clone();
    let is_own = |it: &Frame| {
        it.string()
            .is_some_and(|name| name == b"idle" || name.starts_with(b"radix-"))
    };
    let mut follows_own = false;
    answer
        .items
        .retain(|item| !std::mem::replace(&mut follows_own, is_own(item)));
    for item in &mut answer.items {
        *item = without_ages(args, item);
        if name(args) == "xpending" && args.len() > 3 && item.items.len() == 4 {
            item.items.remove(2);
        }
    }
    answer
}

/// A node has its own words for what it lacks, and for its limits. It repeats an argument as UTF-8.
fn is_same_error(redis: &Frame, node: &Frame) -> bool {
    let (redis, node) = (redis.text(), node.text());
    let own_words = redis
        .find(", with args beginning with")
        .or(redis.find(". Try "));
    redis == node
        || own_words.is_some_and(|at| node.starts_with(&redis[..at]))
        || redis.starts_with("-ERR string exceeds")
            && node.starts_with("-UNSUPPORTED value too large")
}

/// Whether two decimal sums differ only after the 15 digits that a node keeps.
pub(super) fn is_rounded(args: &Args, redis: &Frame, node: &Frame) -> bool {
    let number = |text: &[u8]| str::from_utf8(text).ok()?.parse::<f64>().ok();
    let is_near = || {
        let exact = redis.string().filter(|sum| sum.len() > 15)?;
        let (a, b, amount) = (
            number(exact)?,
            number(node.string()?)?,
            number(args.last()?)?,
        );
        Some((a - b).abs() <= 1e-13 * a.abs().max(amount.abs()))
    };
    name(args).ends_with("incrbyfloat") && is_near() == Some(true)
}

/// The answer to HELLO without the values that describe the server itself.
fn greeting(answer: &Frame) -> Vec<&[Frame]> {
    let pairs = answer.items.chunks(2).map(|pair| match pair[0].string() {
        Some(b"server" | b"version" | b"id") => &pair[..1],
        _ => pair,
    });
    pairs.collect()
}

/// The items in groups of this size, in order.
pub(super) fn sorted(items: &[Frame], group: usize) -> Vec<&[Frame]> {
    let mut groups: Vec<&[Frame]> = items.chunks(group).collect();
    groups.sort_unstable();
    groups
}

/// Whether two answers have the same types, and lists of the same lengths.
pub(super) fn has_same_shape(a: &Frame, b: &Frame) -> bool {
    let mut items = a.items.iter().zip(&b.items);
    a.head[0] == b.head[0]
        && a.content.is_empty() == b.content.is_empty()
        && a.items.len() == b.items.len()
        && items.all(|(a, b)| has_same_shape(a, b))
}

/// Whether the answer to HRANDFIELD or SRANDMEMBER is a possible choice from `all`, the answer to
/// HGETALL or SMEMBERS.
pub(super) fn is_choice(args: &Args, answer: &Frame, all: &Frame) -> bool {
    let entries = sorted(&all.items, if name(args) == "hrandfield" { 2 } else { 1 });
    let chosen = strings(answer);
    let mut chosen = sorted(&chosen, if args.len() == 4 { 2 } else { 1 });
    let (count, may_repeat) = (chosen.len(), args.get(2).is_some_and(|n| n[0] == b'-'));
    chosen.dedup();
    let exists = |one: &&[Frame]| entries.iter().any(|entry| entry.starts_with(one));
    chosen.iter().all(exists) && (may_repeat || chosen.len() == count)
}

fn strings(answer: &Frame) -> Vec<Frame> {
    match answer.string() {
        Some(_) => vec![answer.clone()],
        None => answer.items.iter().flat_map(strings).collect(),
    }
}
