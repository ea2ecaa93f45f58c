//! Commands on the ends of a list or a stream, against their trial at the owner.

use super::*;
use crate::dynamo::command::{
    KeptEntries, ListCommand, NewId, RecordEnds, StreamCommand, StreamTrim, TAKEN_MS,
};
use crate::dynamo::record::list::ListEnd;
use crate::dynamo::record::stream::StreamId;
use crate::dynamo::update::LockStep;
use crate::executor::{END_BYTES, run_on_ends};

fn text(random: &mut Rng) -> Bytes {
    let width = if random.u8(..9) == 0 { 900 } else { 100 };
    format!("{:.<width$}", random.u8(..40)).into()
}

pub(super) fn push(random: &mut Rng, count: usize) -> KeyCommand {
    KeyCommand::from(ListCommand::Push {
        end: [ListEnd::Left, ListEnd::Right][random.usize(..2)],
        values: (0..count).map(|_| text(random)).collect(),
        needs_list: false,
        seed: random.u64(..),
    })
}

pub(super) fn on_list(random: &mut Rng) -> KeyCommand {
    let end = [ListEnd::Left, ListEnd::Right][random.usize(..2)];
    let (index, other) = (random.i64(-36..36), random.i64(-36..36));
    KeyCommand::from(match random.u8(..40) {
        0 => return KeyCommand::Delete,
        1 => ListCommand::Range(index, other),
        2..5 => ListCommand::Range(index, index),
        5..7 => ListCommand::Set(index, text(random)),
        7..9 => ListCommand::Remove(index.signum(), text(random)),
        9 => ListCommand::Trim(index.abs(), -1 - other.abs()),
        10..12 => ListCommand::Insert {
            side: end,
            pivot: text(random),
            value: text(random),
            seed: random.u64(..),
        },
        12..15 => ListCommand::Length,
        15..28 => ListCommand::Pop(end, random.usize(..12)),
        _ => return push(random, 3),
    })
}

pub(super) fn append(random: &mut Rng, trim: Option<StreamTrim>) -> KeyCommand {
    KeyCommand::from(StreamCommand::Add {
        id: NewId::Next,
        fields: vec![text(random), text(random)],
        trim,
        needs_stream: false,
    })
}

pub(super) fn on_stream(random: &mut Rng) -> KeyCommand {
    let id = StreamId(1, random.u64(..160));
    let trim = StreamTrim {
        keeps: match random.u8(..4) {
            0 => KeptEntries::From(id),
            _ => KeptEntries::Latest(random.usize(110..160)),
        },
        rough_limit: random.bool().then_some(1000),
    };
    KeyCommand::from(match random.u8(..20) {
        0..2 => StreamCommand::Delete(vec![id]),
        2..5 => StreamCommand::Trim(trim),
        5..7 => StreamCommand::Length,
        7 => StreamCommand::LastId,
        8..14 => return append(random, Some(trim)),
        _ => return append(random, None),
    })
}

impl DecidingNode {
    fn ends(&mut self, now: u64) -> Option<Box<RecordEnds>> {
        let most_bytes = 2 * END_BYTES;
        let (_, report) = self.serve(now, LockStep::Take { most_bytes }, &[]).unwrap();
        report.ends
    }
}

#[test]
fn p22_commands_on_the_ends_of_a_key_have_the_results_and_effects_of_their_trial() {
    let mut counts = [[0; 2]; 2];
    for seed in seeds(400) {
        let (random, is_list) = (&mut Rng::with_seed(seed), seed % 2 == 0);
        let mut node = DecidingNode::new(1, [SMALL_ROWS, NO_ROWS][random.usize(..2)]);
        let filling = if is_list {
            let take = ListCommand::Take(ListEnd::Right, 2);
            vec![push(random, 150), take.into()]
        } else {
            (0..150).map(|_| append(random, None)).collect()
        };
        node.apply(1, WriteOp::Commands(filling));
        // The taken elements are overdue from the third of these times on.
        let at = [2, TAKEN_MS, TAKEN_MS + 1][random.usize(..3)];
        let (ends, mut earlier) = (node.ends(2).unwrap(), Vec::new());
        for _ in 0..12 {
            let command = [if is_list { on_list } else { on_stream }(random)];
            let all = [&earlier[..], &command].concat();
            let (mut tried, report) = node.serve(at, LockStep::Try { at }, &all).unwrap();
            let ran = run_on_ends(&ends, (&earlier, &command), at);
            counts[usize::from(is_list)][usize::from(ran.is_some())] += 1;
            if let Some((results, effects)) = ran {
                assert_eq!(results, tried.split_off(earlier.len()), "{seed}");
                assert_eq!([earlier, effects].concat(), report.effects, "{seed}");
            }
            earlier = report.effects;
        }
    }
    assert!(
        counts.as_flattened().iter().all(|it| *it > 40),
        "{counts:?}"
    );
}

/// The commit must not refuse an effect, and the ends know nothing of the limits or of an expiry.
#[test]
fn p22_a_key_that_expires_or_is_almost_full_has_no_ends() {
    let large = KeyCommand::from(ListCommand::Push {
        end: ListEnd::Left,
        values: vec![vec![b'x'; 100_000].into(); 78],
        needs_list: false,
        seed: 1,
    });
    for last in [expire_in(1000), large] {
        let mut node = DecidingNode::new(
            1,
            RowSizes {
                large: 8000,
                row: 4000,
                ..RowSizes::DEFAULT
            },
        );
        node.apply(
            1,
            WriteOp::Commands(vec![push(&mut Rng::with_seed(1), 150)]),
        );
        assert!(node.ends(2).is_some());
        node.apply(3, WriteOp::Commands(vec![last]));
        assert_eq!(node.ends(4), None);
    }
}
