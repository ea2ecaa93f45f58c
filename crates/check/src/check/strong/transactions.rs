//! P21: all transactions on the accounts of a bank take effect whole, in one order that respects real time.
//!
//! An account only gains entries, and an entry names its transaction. So a read says of every write of the account
//! whether it came before or after, and an order exists exactly if those facts and real time form no cycle. A write with
//! an unknown outcome has a place only if a read shows one of its entries.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::Serialize;

use super::model::describe;
use super::service::{self, MajorityService};
use crate::check::violation::{Breach, Findings};
use crate::history::strong::{CheckedTransaction, RuleWindow, RuleWindows};
use crate::history::{ClientOutcome, History};

/// A run with fewer acknowledged transfers under the rule is inconclusive. Faults may leave a changing rule in force for
/// only two seconds.
const LEAST_TRANSFERS: usize = 3;

/// The statistics of the clients of the banks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct BankTally {
    pub banks: usize,
    pub requests: usize,
    /// Requests that certainly had no effect.
    pub failed: usize,
    pub unknown: usize,
    /// The answered requests under the rule, which were checked for one order.
    pub ordered: usize,
    /// Those of them that wrote several accounts.
    pub transfers: usize,
    /// What the clients saw whose node reached a majority.
    pub majority: MajorityService,
}

/// A transaction that must have a place in the order of a window.
struct PlacedTransaction<'a> {
    of: &'a CheckedTransaction,
    /// Otherwise its reads say nothing, and it may have taken effect at any time after its start.
    is_certain: bool,
}

/// Why one transaction must come before another.
#[derive(Clone, Copy)]
enum Precedence<'a> {
    /// The later one shows its entry in this account.
    Shown(&'a str),
    /// It lacks the entry of the later one in this account.
    Missed(&'a str),
    /// It ended before the later one began.
    Ended,
}

/// Checks the banks, if the run had any, and adds the reasons why it is inconclusive to `void`.
pub(super) fn check(
    history: &History,
    rule: &RuleWindows,
    findings: &mut Findings,
    void: &mut Vec<String>,
) -> Option<BankTally> {
    let mut banks: BTreeMap<&str, Vec<&CheckedTransaction>> = BTreeMap::new();
    for it in &history.transactions {
        banks.entry(&it.request.key).or_default().push(it);
    }
    for (bank, transactions) in &banks {
        for window in &rule.windows {
            check_entries(transactions, *window, findings);
            check_order(bank, &placed(transactions, *window), findings);
        }
    }
    let requests = history.transactions.iter().map(|it| &it.request);
    let count = |result| requests.clone().filter(|it| it.result == result).count();
    let ordered = history.transactions.iter();
    let ordered = ordered.filter(|it| rule.windows.iter().any(|window| is_certain(it, *window)));
    let tally = (!banks.is_empty()).then(|| BankTally {
        banks: banks.len(),
        requests: history.transactions.len(),
        failed: count(ClientOutcome::Fail),
        unknown: count(ClientOutcome::Info),
        ordered: ordered.clone().count(),
        transfers: ordered.filter(|it| it.written().len() > 1).count(),
        majority: service::check(history, requests.clone(), &service::P21, rule, findings),
    })?;
    if tally.transfers < LEAST_TRANSFERS {
        let transfers = tally.transfers;
        void.push(format!(
            "only {transfers} transfers were acknowledged under the strong rule: less than {LEAST_TRANSFERS}"
        ));
    }
    Some(tally)
}

fn is_certain(transaction: &CheckedTransaction, window: RuleWindow) -> bool {
    transaction.request.result == ClientOutcome::Ok && window.covers(&transaction.request)
}

/// Checks that each entry in a read was written, and only once. The writes from before the window need no order, but a
/// read must show those that were acknowledged.
fn check_entries(bank: &[&CheckedTransaction], window: RuleWindow, findings: &mut Findings) {
    let by_id: BTreeMap<u64, _> = bank.iter().map(|it| (it.request.id, *it)).collect();
    let earlier = bank
        .iter()
        .filter(|it| it.request.result == ClientOutcome::Ok && it.request.completed < window.from);
    for reader in bank.iter().filter(|it| is_certain(it, window)) {
        for (account, entries) in &reader.reads {
            let mut note = |breach, id: u64, what: &str| {
                let writer = by_id.get(&id).map(|it| describe(&it.request));
                let writer = writer.unwrap_or_else(|| format!("request {id}"));
                let text = format!("{} {what} {writer}", describe(&reader.request));
                findings.note_among(breach, account, vec![reader.request.id, id], text);
            };
            let mut seen = BTreeSet::new();
            for &id in entries {
                match by_id.get(&id).filter(|it| it.writes.contains(account)) {
                    None => note(Breach::Phantom, id, "shows an entry that was not sent by"),
                    Some(writer) if writer.written().is_empty() => {
                        note(Breach::Dirty, id, "shows the entry of the refused");
                    }
                    Some(_) if !seen.insert(id) => {
                        note(Breach::Duplicate, id, "twice shows the entry of");
                    }
                    Some(_) => {}
                }
            }
            for writer in earlier.clone().filter(|it| it.written().contains(account)) {
                if !seen.contains(&writer.request.id) {
                    note(Breach::Lost, writer.request.id, "lacks the entry of");
                }
            }
        }
    }
}

/// The transactions that began under the rule and have certainly taken effect.
fn placed<'a>(bank: &[&'a CheckedTransaction], window: RuleWindow) -> Vec<PlacedTransaction<'a>> {
    let readers = bank.iter().filter(|it| is_certain(it, window));
    let shown: BTreeSet<&u64> = readers.flat_map(|it| it.reads.values()).flatten().collect();
    let placed = bank.iter().filter_map(|&of| {
        let is_certain = is_certain(of, window);
        let is_shown = window.from <= of.request.invoked && shown.contains(&of.request.id);
        (is_certain || is_shown).then_some(PlacedTransaction { of, is_certain })
    });
    placed.collect()
}

impl<'a> PlacedTransaction<'a> {
    /// Whether its read of the account shows the writer's entry; `None` if there is no such read.
    fn shows(&self, account: &str, writer: &Self) -> Option<bool> {
        let entries = self.of.reads.get(account).filter(|_| self.is_certain)?;
        Some(entries.contains(&writer.of.request.id))
    }

    /// A transaction reads before it writes. So it precedes itself if it shows its own entry.
    fn precedes(&self, later: &Self) -> Option<Precedence<'a>> {
        let (own, other) = (&self.of.request, &later.of.request);
        let is_shown = |account: &&String| later.shows(account, self) == Some(true);
        let is_missed =
            |account: &&String| own.id != other.id && self.shows(account, later) == Some(false);
        if self.is_certain && own.completed < other.invoked {
            Some(Precedence::Ended)
        } else if let Some(account) = self.of.written().iter().find(is_shown) {
            Some(Precedence::Shown(account))
        } else {
            let account = later.of.written().iter().find(is_missed)?;
            Some(Precedence::Missed(account))
        }
    }
}

fn check_order(bank: &str, placed: &[PlacedTransaction<'_>], findings: &mut Findings) {
    let successors = placed.iter().map(|it| {
        let all = placed.iter().enumerate();
        all.filter_map(|(index, later)| it.precedes(later).map(|_| index))
            .collect()
    });
    let Some(cycle) = shortest_cycle(&successors.collect::<Vec<_>>()) else {
        return;
    };
    let cycle: Vec<_> = cycle.into_iter().filter_map(|it| placed.get(it)).collect();
    let pairs = cycle.iter().zip(cycle.iter().cycle().skip(1));
    let reasons = pairs.filter_map(|(one, later)| {
        let id = later.of.request.id;
        let why = match one.precedes(later)? {
            Precedence::Shown(account) => format!("has its entry in {account} shown by {id}"),
            Precedence::Missed(account) => format!("lacks the entry of {id} in {account}"),
            Precedence::Ended => format!("ended before {id} began"),
        };
        Some(format!("{} {why}", describe(&one.of.request)))
    });
    let text = format!(
        "no single server could give these answers, since each request must precede the next one, \
         and the last the first: {}",
        reasons.collect::<Vec<_>>().join("; ")
    );
    let ids = cycle.iter().map(|it| it.of.request.id).collect();
    findings.note_among(Breach::BankUnordered, bank, ids, text);
}

/// The nodes of a shortest cycle in a graph, which has the successors of each node.
fn shortest_cycle(successors: &[Vec<usize>]) -> Option<Vec<usize>> {
    let after = |node: usize| successors.get(node).into_iter().flatten().copied();
    // A node without a successor is in no cycle. Removing such nodes empties a correct history's graph quickly.
    let mut left: BTreeSet<usize> = (0..successors.len()).collect();
    let is_last = |node: usize, left: &BTreeSet<usize>| !after(node).any(|it| left.contains(&it));
    while let Some(&last) = left.iter().rfind(|it| is_last(**it, &left)) {
        left.remove(&last);
    }
    let through = |start: usize| {
        let mut paths = VecDeque::from([vec![start]]);
        let mut unvisited = left.clone();
        loop {
            let path = paths.pop_front()?;
            for next in after(*path.last()?).filter(|it| unvisited.remove(it)) {
                if next == start {
                    return Some(path);
                }
                paths.push_back([&path[..], &[next]].concat());
            }
        }
    };
    left.iter()
        .copied()
        .filter_map(through)
        .min_by_key(Vec::len)
}
