//! The operations of Redis clients: the changes of `verify`, as the commands that the listener makes of them.

use bytes::Bytes;
use quorate_check::changes::{self, AMOUNTS, WriteMark};
use quorate_check::history::{ClientAction, Operation};
use quorate_check::workload::{NextOperation, Workload};
use quorate_core::dynamo::command::{KeyCommand, ScoreChange};
use quorate_core::dynamo::coordinator::WriteOperation;
use quorate_core::dynamo::record::{Edit, RankQuery, RankSpan, Score, SlotEdit, ValueType};
use quorate_core::executor::write_of;

use super::exchange::LastAnswer;
use super::{KEYS, Simulation};

/// INCRBY, HINCRBY, ZINCRBY, ZADD, or one of HSET, HDEL, SADD, SREM and ZREM.
fn command(of: ValueType, (name, step): (Bytes, SlotEdit)) -> KeyCommand {
    let scored = |score, adds| {
        let members = vec![(name.clone(), score)];
        KeyCommand::Score(ScoreChange {
            members,
            adds,
            ..ScoreChange::default()
        })
    };
    match step {
        SlotEdit::Add(amount) => KeyCommand::Add((of == ValueType::Map).then_some(name), amount),
        SlotEdit::AddScore(amount) => scored(amount, true),
        SlotEdit::Put(json) if of == ValueType::SortedSet => {
            scored(Score::of_json(&json).unwrap(), false)
        }
        SlotEdit::Put(_) | SlotEdit::Remove => {
            KeyCommand::Edit(Edit::of(of, vec![(name, step)]).unwrap())
        }
    }
}

impl Simulation {
    /// Picks a write, or `None` for a read, and notes it in the operation.
    pub(super) fn choose_commands(
        &mut self,
        operation: &mut Operation,
        key: usize,
        of: ValueType,
        seen: Option<&LastAnswer>,
    ) -> Option<WriteOperation> {
        let (turn, number) = (
            Workload::W12.turn(&mut self.random, seen.is_some()),
            self.writes[key],
        );
        if turn == NextOperation::Read || number == AMOUNTS {
            return None;
        }
        self.writes[key] += 1;
        // A read in front makes it a transaction.
        let read = match of {
            ValueType::SortedSet => KeyCommand::Rank(RankQuery::all(RankSpan::Ranks(0, 0))),
            ValueType::Counter
            | ValueType::Set
            | ValueType::Map
            | ValueType::List
            | ValueType::Stream => KeyCommand::Version,
        };
        let mut commands = Vec::from_iter((self.random.below(2) == 0).then_some(read));
        if turn == NextOperation::Delete {
            operation.op = ClientAction::Delete;
            commands.push(KeyCommand::Delete);
        } else {
            let mark = WriteMark::new(format!("v{}", operation.id), number);
            let names = seen
                .and_then(|seen| seen.tag.as_ref())
                .map_or(&[][..], |tag| &tag.1);
            let edit = changes::pick(of, &mark, names, &mut self.random);
            operation.op = ClientAction::Patch;
            changes::note(&edit, operation);
            commands.extend(edit.steps.into_iter().map(|step| command(of, step)));
        }
        Some(write_of(KEYS[key].clone(), &commands))
    }
}
