//! Tests that the writer sees what a plain engine would show, and that the underlying engine receives only whole
//! batches, in their order.

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};

use super::*;
use crate::MemoryEngine;

const ROWS: u64 = 4;

#[derive(Debug, Clone)]
enum WriterStep {
    /// A key's record with some of its rows, and its hint. A missing value is a removal.
    Accept(u8, Option<u8>, Vec<(u64, Option<u8>)>, Option<u8>),
    Seal,
    Write,
}

fn key(number: u8) -> (Partition, Key) {
    let key = Key::new(Bytes::from(format!("k{number}"))).unwrap();
    (key.hash().partition(), key)
}

fn target() -> NodeId {
    NodeId::new("n2").unwrap()
}

fn steps() -> impl Strategy<Value = Vec<WriterStep>> {
    let value = any::<Option<u8>>;
    let accept = (0..3_u8, value(), vec((0..ROWS, value()), 0..3), value());
    let accept =
        accept.prop_map(|(key, head, rows, hint)| WriterStep::Accept(key, head, rows, hint));
    let step = prop_oneof![3 => accept, 1 => Just(WriterStep::Seal), 1 => Just(WriterStep::Write)];
    vec(step, 0..30)
}

fn changes(
    number: u8,
    head: Option<u8>,
    rows: &[(u64, Option<u8>)],
    hint: Option<u8>,
) -> Vec<Mutation> {
    let ((partition, key), bytes) = (key(number), |value| Bytes::from(vec![value]));
    let row = |(number, row): &(u64, Option<u8>)| {
        Mutation::Row(RowShelf::Key(key.clone()), *number, row.map(bytes))
    };
    let mut changes: Vec<_> = rows.iter().map(row).collect();
    changes.push(match head {
        Some(head) => Mutation::Put(partition, key.clone(), bytes(head)),
        None => Mutation::Remove(partition, key.clone()),
    });
    changes.push(match hint {
        Some(hint) => Mutation::PutHint(target(), key, bytes(hint)),
        None => Mutation::RemoveHint(target(), key),
    });
    changes
}

fn contents(engine: &dyn Engine) -> Vec<([Option<Bytes>; 3], Vec<Bytes>)> {
    let one = |(partition, key): (Partition, Key)| {
        let (mut head, mut rows) = (None, Vec::new());
        let read = engine.at_one_moment(&mut |moment| {
            head = moment.record(&key)?;
            rows = moment.rows(&RowShelf::Key(key.clone()), &(0..ROWS).collect::<Vec<_>>())?;
            Ok(())
        });
        read.unwrap();
        let (record, hint) = (engine.get(partition, &key), engine.hint(&target(), &key));
        ([head, record.unwrap(), hint.unwrap()], rows)
    };
    (0..3).map(key).map(one).collect()
}

proptest! {
    #[test]
    fn the_writer_sees_all_that_it_has_written_and_others_only_whole_batches(steps in steps()) {
        let (below, direct) = (Arc::new(MemoryEngine::default()), MemoryEngine::default());
        let behind = WriteBehind::new(below.clone());
        let mut after_batch = vec![contents(&direct)];
        for step in steps {
            match step {
                WriterStep::Accept(number, head, rows, hint) => {
                    let changes = changes(number, head, &rows, hint);
                    direct.commit(changes.clone(), Sync::Os).unwrap();
                    behind.accept(changes);
                    let last = behind.last_batch();
                    prop_assert_eq!(behind.batch_of(&key(number).1, None), Some(last));
                    after_batch.truncate(usize::try_from(last).unwrap());
                    after_batch.push(contents(&direct));
                }
                WriterStep::Seal => drop(behind.seal()),
                WriterStep::Write => drop(behind.write_next(u64::MAX)),
            }
            prop_assert_eq!(contents(&behind), contents(&direct));
            let durable = usize::try_from(behind.progress().durable).unwrap();
            prop_assert_eq!(&contents(&*below), &after_batch[durable]);
        }
        behind.sync().unwrap();
        prop_assert_eq!(contents(&*below), contents(&direct));
    }
}
