//! The only merge there is: reads, repair, hints, handoff and anti-entropy all use it.

use super::{Entries, Sibling, State};
use crate::dynamo::version::Remembered;
use crate::dynamo::version::WriteStamp;
use std::cmp::Ordering;

/// Merges two states of one key: a sibling stays if both have it, or if one has it and the other
/// never saw its dot. Commutative, associative, idempotent.
///
/// A state of a strong key is not merged: it [replaces](precedence) the other state, or is replaced.
pub fn sync(a: &State, b: &State) -> State {
    sync_since(a, b, None)
}

/// Which of two states replaces the other; `None` if they are merged. `since` is the era since which their key is
/// strong, if it is strong and the caller knows that.
///
/// The higher stamp wins. Under a rule, a stamp also wins against a state without one, since the first stamp has
/// covered every acknowledged write. Without a rule, such a state may hold later writes, which must stay.
pub fn precedence(a: &State, b: &State, since: Option<u64>) -> Option<Ordering> {
    if a.ledger.is_none() && b.ledger.is_none() {
        return None;
    }
    let counted = since.map(|era| [a, b].map(|it| it.stamp().since(era)));
    match (counted, &a.ledger, &b.ledger) {
        (Some([a, b]), ..) if a.max(b) > WriteStamp::NONE => Some(a.cmp(&b)),
        (_, Some(a), Some(b)) => Some(a.stamp.cmp(&b.stamp)),
        (_, Some(_), None) => (a.context.covers_all(&b.context)).then_some(Ordering::Greater),
        (_, None, _) => (b.context.covers_all(&a.context)).then_some(Ordering::Less),
    }
}

/// Like [`sync`], for a key that may be strong since an era.
pub fn sync_since(a: &State, b: &State, since: Option<u64>) -> State {
    if let Some(order) = precedence(a, b, since) {
        return if order.is_lt() { b } else { a }.clone();
    }
    let mut out = State {
        context: a.context.clone(),
        entries: Entries::merged((&a.entries, &a.context), (&b.entries, &b.context)),
        ..State::default()
    };
    out.context.join(&b.context);
    // A sibling that both have is taken from `a`: its dot is in the context of `a`.
    let from_a = a
        .siblings
        .iter()
        .filter(|s| b.holds(s.dot) || !b.context.covers(s.dot));
    let from_b = b.siblings.iter().filter(|s| !a.context.covers(s.dot));
    out.siblings.extend(from_a.chain(from_b).cloned());
    out.siblings.sort_unstable_by_key(|s| s.dot);
    out.remembered
        .extend(a.remembered.iter().chain(&b.remembered));
    out.trim_remembered();
    out
}

/// Whether `sync` would give `new`, as it does when that is from a later write of a plain value. It is
/// cheaper than the merge, and says no to all states with entries.
pub fn supersedes(new: &State, old: &State) -> bool {
    let stays = |s: &Sibling| !old.context.covers(s.dot) || old.siblings.contains(s);
    let is_evicted = |gone: &Remembered| {
        let is_later = |r: &&Remembered| {
            (r.dot.writer, r.reason) == (gone.dot.writer, gone.reason) && *r > gone
        };
        new.remembered.iter().filter(is_later).count() >= gone.reason.most()
    };
    // Both lists are sorted.
    let mut kept = new.remembered.iter().peekable();
    let adds_nothing = |r: &Remembered| {
        while kept
            .next_if(|it| it.dot < r.dot || it.dot == r.dot && it.reason < r.reason)
            .is_some()
        {}
        kept.next_if_eq(&r).is_some() || is_evicted(r)
    };
    new.ledger.is_none()
        && new.entries.is_empty()
        && old.entries.is_empty()
        && new.context.covers_all(&old.context)
        && new.siblings.iter().all(stays)
        && old.remembered.iter().all(adds_nothing)
}
