//! Which writes fail the condition of a watched transaction.

use std::sync::atomic::Ordering;

use super::fixture::Run;
use super::*;
use crate::dynamo::command::{CommandError, KeyCommand, Returned};
use crate::dynamo::record::{Edit, SlotEdit, ValueType};
use crate::dynamo::update::PriorRead;

fn edit(members: std::ops::Range<usize>, step: &SlotEdit) -> KeyCommand {
    let steps = members.map(|n| (format!("\"{n:05}\"").into(), step.clone()));
    let (of, steps) = (ValueType::Set, steps.collect());
    KeyCommand::Edit(Edit { of, steps })
}

fn add(members: std::ops::Range<usize>) -> KeyCommand {
    edit(members, &SlotEdit::Put(bytes::Bytes::new()))
}

async fn send(run: &Run, commands: &[KeyCommand]) -> Result<Returned, Fault> {
    let mut asked = put("set", "", Clock::default());
    let write = asked.edit();
    write.op = WriteOp::Commands(commands.to_vec());
    write.takes_excerpt = true;
    write.read = PriorRead::Compared(State::default().context);
    Ok(applied(run.decide_write(asked).await?).returned.remove(0))
}

async fn watch(run: &Run) -> KeyCommand {
    match send(run, &[KeyCommand::Version]).await {
        Ok(Returned::Number(version)) => KeyCommand::IfVersion(version),
        other => panic!("{other:?}"),
    }
}

const CHANGED: Result<Returned, Fault> = Ok(Returned::Refused(CommandError::Changed));

#[actix::test]
async fn p14_only_a_write_that_changes_a_small_or_a_large_set_fails_a_watch() {
    for size in [2, 900] {
        let run = run(Arc::new(FakeEngine::default()), Durability::Always);
        send(&run, &[add(0..size)]).await.unwrap();
        let rows = [
            (vec![add(0..1)], false),
            (vec![add(0..1), add(1..2), add(0..2)], false),
            (vec![add(0..1), add(size..size + 1)], true),
            (vec![edit(0..1, &SlotEdit::Remove), add(0..1)], true),
        ];
        for (commands, changes) in rows {
            let watched = watch(&run).await;
            for commands in [&[add(1..2)], &commands[..], &[add(1..2)]] {
                send(&run, commands).await.unwrap();
            }
            assert_ne!(watch(&run).await, watched, "every add is stored");
            assert_eq!(send(&run, &[watched]).await == CHANGED, changes);
        }
    }
}

/// The removal gets the dot, and so the version, that the refused add had.
#[actix::test]
async fn p14_a_change_is_not_taken_for_the_refused_add_before_it() {
    for failure in [1, 5] {
        let engine = Arc::new(FakeEngine::default());
        let run = run(engine.clone(), Durability::Always);
        send(&run, &[add(0..2)]).await.unwrap();
        let watched = watch(&run).await;
        engine.failure.store(failure, Ordering::SeqCst);
        assert_eq!(send(&run, &[add(0..1)]).await, Err(Fault::StorageFull));
        engine.failure.store(0, Ordering::SeqCst);
        send(&run, &[edit(0..1, &SlotEdit::Remove)]).await.unwrap();
        assert_eq!(send(&run, &[watched]).await, CHANGED);
    }
}
