//! A paged record against the same record in one piece, and the replicas that replay its log or copy it.

use super::*;
use crate::decision::tests::ends::{append, on_list, on_stream, push};
use crate::wire::split::{CopyCheck, LOG_ROWS, RowError, RowStore, SplitState};

const TINY_PAGES: RowSizes = RowSizes {
    large: 200,
    row: 100,
    page: 100,
    entries: 40,
    log: 6000,
    piece: 1500,
    ..RowSizes::DEFAULT
};

fn score(random: &mut Rng) -> Score {
    Score::new(random.i8(-9..9).into()).unwrap()
}

fn scores(random: &mut Rng, count: usize) -> KeyCommand {
    KeyCommand::Score(ScoreChange {
        members: (0..count)
            .map(|_| (name(random.usize(..400)), score(random)))
            .collect(),
        ..ScoreChange::default()
    })
}

fn on_sorted_set(random: &mut Rng) -> KeyCommand {
    use std::ops::Bound::{Excluded, Included};
    let from = random.i64(-90..90);
    let span = match random.u8(..3) {
        0 => RankSpan::Ranks(from, from + random.i64(0..12)),
        1 => RankSpan::Scores(Excluded(score(random)), Included(score(random))),
        _ => RankSpan::Member(name(random.usize(..400))),
    };
    match random.u8(..20) {
        0 => KeyCommand::RemoveSpan(span),
        1..4 => KeyCommand::PopRanks(random.usize(..30), random.bool()),
        4..9 => scores(random, 9),
        _ => KeyCommand::Rank(RankQuery {
            span,
            is_reversed: random.bool(),
            skip: random.usize(..3),
            take: random.usize(..40),
        }),
    }
}

/// The first steps fill a list, a stream or a sorted set.
fn command_at(step: u64, seed: u64, random: &mut Rng) -> KeyCommand {
    match (seed % 3, step < 60) {
        (0, true) => push(random, 2),
        (0, false) => on_list(random),
        (1, true) => append(random, None),
        (1, false) => on_stream(random),
        (_, true) => scores(random, 3),
        (_, false) => on_sorted_set(random),
    }
}

fn paged_node(number: u64) -> DecidingNode {
    let mut node = DecidingNode::new(number, TINY_PAGES);
    node.cache.sizes = TINY_PAGES;
    node
}

impl DecidingNode {
    fn take_step(
        &mut self,
        (term, step): (u64, u64),
        command: KeyCommand,
    ) -> Result<Returned, Fault> {
        let attempt = first(term, step.into()).with(self);
        attempt.run(self, command).map(|(returned, _)| returned)
    }

    fn checked_copy(&self, rows: impl Iterator<Item = (u64, Bytes)>) -> Result<(), RowError> {
        let (head, mut check) = (self.record.split().unwrap(), CopyCheck::default());
        rows.filter(|(number, _)| *number < LOG_ROWS)
            .try_for_each(|(number, row)| check.add(&head, number, row))?;
        check.finish(&head)
    }

    /// Returns the bytes that it has fetched, if the log has led all the way.
    fn replay(&mut self, source: &mut Self) -> Option<usize> {
        let mut fetched = 0;
        loop {
            let (head, own) = (source.record.split().unwrap(), &self.record.state);
            let rows: &mut dyn RowStore = &mut source.record;
            let changes = head
                .changes_after((own.stamp(), &own.context), rows)
                .unwrap()?;
            let state = changes.state.unwrap();
            fetched += state.len();
            accept(self, &decode_state_or_excerpt(&state).unwrap()).unwrap();
            if !changes.has_more {
                return Some(fetched);
            }
        }
    }
}

/// A holder with a huge sorted set, and a replica that is equal to it.
fn pair(random: &mut Rng) -> [DecidingNode; 2] {
    let [mut holder, mut replica] = [1, 2].map(paged_node);
    for step in 0..5 {
        holder.take_step((1, step), scores(random, 60)).unwrap();
    }
    accept(&mut replica, &holder.record.state).unwrap();
    [holder, replica]
}

#[test]
fn p14_a_paged_record_gives_the_replies_of_a_whole_one_and_its_rows_match_its_head() {
    let mut huge_steps = 0;
    for seed in seeds(24) {
        let (random, mut paged, mut whole) = (
            &mut Rng::with_seed(seed),
            paged_node(1),
            DecidingNode::new(1, NO_ROWS),
        );
        for step in 0..160 {
            let command = command_at(step, seed, random);
            let replies =
                [&mut paged, &mut whole].map(|it| it.take_step((1, step), command.clone()));
            assert_eq!(
                replies[0], replies[1],
                "seed {seed}, step {step}: {command:?}"
            );
            assert_eq!(
                paged.record.state.entries.items, whole.record.state.entries.items,
                "seed {seed}, step {step}"
            );
            if let Some(split) = paged.record.split().filter(SplitState::is_paged) {
                assert_eq!(
                    paged.checked_copy(paged.record.stored_rows()),
                    Ok(()),
                    "seed {seed}, step {step}"
                );
                huge_steps += u64::from(split.is_huge());
            }
        }
    }
    assert!(huge_steps > 50 * seeds(24).end, "only {huge_steps}");
}

#[test]
fn a_replica_replays_the_log_unless_it_has_missed_more_than_that_holds() {
    for (missed, is_logged) in [(1, true), (6, true), (80, false)] {
        let random = &mut Rng::with_seed(missed);
        let [mut holder, mut replica] = pair(random);
        let (before, mut rows) = (replica.record.state.clone(), holder.record.stored_rows());
        assert!(
            rows.all(|(number, row)| number < LOG_ROWS || row.len() < 300),
            "no row of the log is large"
        );
        drop(rows);
        for step in 0..missed {
            holder.take_step((1, 10 + step), scores(random, 3)).unwrap();
        }
        assert_eq!(replica.replay(&mut holder).is_some(), is_logged, "{missed}");
        assert_eq!(
            replica.record.state,
            if is_logged {
                holder.record.state
            } else {
                before
            }
        );
    }
}

#[test]
fn a_replay_carries_the_receipts_once_and_each_entry_in_its_last_form() {
    let random = &mut Rng::with_seed(1);
    let [mut holder, mut replica] = pair(random);
    let mut receipts = 0;
    for step in 0..6 {
        let members = vec![
            (name(0), score(random)),
            (name(step.try_into().unwrap()), score(random)),
        ];
        let command = KeyCommand::Score(ScoreChange {
            members,
            ..ScoreChange::default()
        });
        holder.take_step((1, 10 + step), command).unwrap();
        receipts += holder.record.state.ledger.as_ref().unwrap().receipts.len();
    }
    let fetched = replica.replay(&mut holder).unwrap();
    assert_eq!(replica.record.state, holder.record.state);
    assert!(
        fetched < receipts,
        "{fetched} bytes, and all receipts have {receipts}"
    );
}

#[test]
fn p20_no_log_leads_on_from_a_lost_write() {
    let random = &mut Rng::with_seed(1);
    let [mut old_holder, mut new_holder] = pair(random);
    old_holder.take_step((1, 10), scores(random, 3)).unwrap();
    for step in 11..14 {
        new_holder.take_step((2, step), scores(random, 3)).unwrap();
    }
    assert_eq!(old_holder.replay(&mut new_holder), None);
}

#[test]
fn p11_a_copy_is_refused_if_a_row_or_a_page_is_missing_or_of_another_moment() {
    let random = &mut Rng::with_seed(1);
    let [mut holder, _] = pair(random);
    let old: Vec<_> = holder
        .record
        .stored_rows()
        .filter(|it| it.0 < LOG_ROWS)
        .collect();
    for lost in 0..old.len() {
        let rest = old.iter().enumerate().filter(|(place, _)| *place != lost);
        assert_eq!(
            holder.checked_copy(rest.map(|it| it.1.clone())),
            Err(RowError),
            "{lost}"
        );
    }
    holder.take_step((1, 10), scores(random, 3)).unwrap();
    assert_eq!(holder.checked_copy(old.into_iter()), Err(RowError));
}

#[test]
fn p20_a_holder_decides_nothing_while_its_majority_has_a_later_head() {
    let random = &mut Rng::with_seed(1);
    let [mut ahead, mut behind] = pair(random);
    ahead.take_step((1, 10), scores(random, 3)).unwrap();
    let (head, before) = (
        ahead.record.split().unwrap().in_place_of_whole(),
        behind.record.state.clone(),
    );
    let attempt = HolderAttempt {
        compared: Some(head),
        ..first(2, 11)
    };
    assert_eq!(
        attempt.clone().run(&mut behind, scores(random, 3)),
        Err(Fault::Behind)
    );
    assert_eq!(behind.record.state, before);
    behind.replay(&mut ahead).unwrap();
    attempt.run(&mut behind, scores(random, 3)).unwrap();
}
