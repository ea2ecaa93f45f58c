//! That a long write holds up only its own key, and still applies once and whole.

use std::collections::BTreeMap;

use tokio::time::timeout;

use super::fixture::Run;
use super::*;
use crate::actors::store::local_reader::LocalReader;
use crate::actors::view::replica::ReplicaRead;
use crate::dynamo::command::{KeyCommand, LuaCall, Returned};
use crate::dynamo::record::{Edit, SlotEdit, ValueChange, ValueType, Wanted, sync};
use crate::dynamo::update::PriorRead;
use crate::limits::UNCOUNTED_BYTES;
use crate::testing::fake_node::PATIENCE;

const FIELDS: usize = 1100;

/// Added to the deadline of a long write, for a busy machine.
const EXTRA_TIME: Duration = Duration::from_secs(100);

/// Adds 1 to so many fields of the hash, each by a command of its own.
fn add_to(fields: usize) -> ReplicaDecide {
    let add = |field| KeyCommand::Add(Some(format!("field {field}").into()), 1);
    let mut asked = put("hash", "", Clock::default());
    asked.context.deadline += EXTRA_TIME;
    let write = asked.edit();
    write.op = WriteOp::Commands((0..fields).map(add).collect());
    write.takes_excerpt = true;
    write.read = PriorRead::Compared(State::default().context);
    asked
}

#[track_caller]
fn assert_sums(reply: Result<DecideReply, Fault>, fields: usize, sum: i64) {
    let returned = applied(reply.unwrap()).returned;
    assert_eq!(returned, vec![Returned::Number(sum); fields]);
}

/// With a disk, the scan for digests reads its rows in the read pool.
fn with_disk() -> (Arc<FakeEngine>, Run) {
    let engine = FakeEngine::with_disk();
    (engine.clone(), run(engine, Durability::Always))
}

async fn with_hash() -> (Arc<FakeEngine>, Run) {
    let (engine, run) = with_disk();
    assert_sums(run.decide_write(add_to(FIELDS)).await, FIELDS, 1);
    (engine, run)
}

async fn until_held(engine: &FakeEngine) {
    let held = timeout(PATIENCE, engine.after_rows.1.notified()).await;
    held.expect("no other thread works on the write");
}

#[actix::test]
async fn other_keys_are_written_during_a_transaction_and_its_own_key_follows_in_order() {
    let (engine, run) = with_hash().await;
    let (before, hold) = (run.state("hash"), engine.after_rows.0.write().await);
    let sizes = [FIELDS, 1, FIELDS];
    let [first, brief, second] = sizes.map(|fields| run.keeper.send(add_to(fields)));
    until_held(&engine).await;
    run.put("other", Clock::default()).await;
    assert_eq!(run.keeper.send(GetStoreStatus).await.unwrap().depth, 3);
    assert_eq!(run.state("hash"), before);

    engine.rows_read_by_actors.store(0, Ordering::SeqCst);
    drop(hold);
    assert_sums(first.await.unwrap(), FIELDS, 2);
    assert_sums(brief.await.unwrap(), 1, 3);
    let mut sums = vec![Returned::Number(3); FIELDS];
    sums[0] = Returned::Number(4);
    assert_eq!(applied(second.await.unwrap().unwrap()).returned, sums);
    let repeated = engine.rows_read_by_actors.load(Ordering::SeqCst);
    assert_eq!(repeated, 0, "the store's thread has done the work again");
}

#[actix::test]
async fn other_keys_are_written_while_a_replica_merges_a_transaction() {
    let ((_, decider), (engine, replica)) = (with_hash().await, with_disk());
    let mut whole = write("hash", &decider.state("hash").unwrap());
    whole.context.deadline += EXTRA_TIME;
    // Both stores would otherwise have the same incarnation.
    let renewed = replica.keeper.send(RenewIncarnation { boot: 0 }).await;
    assert_eq!(renewed.unwrap(), Ok(()));
    assert_eq!(replica.keeper.send(whole.clone()).await.unwrap(), Ok(()));
    let state = applied(decider.decide_write(add_to(FIELDS)).await.unwrap()).state;

    let hold = engine.after_rows.0.write().await;
    let change = StoreOp::Write(ReplicaWrite { state, ..whole }.into());
    let merged = replica.keeper.send(apply(vec![change]));
    until_held(&engine).await;
    replica.put("other", Clock::default()).await;
    drop(hold);
    assert_eq!(merged.await.unwrap(), [Ok(Done::Written)]);
    assert_eq!(engine.rows_read_by_actors.load(Ordering::SeqCst), 0);
    assert_eq!(replica.state("hash"), decider.state("hash"));
}

#[actix::test]
async fn a_transaction_runs_again_if_its_record_has_changed_meanwhile() {
    let (engine, run) = with_hash().await;
    let hold = engine.after_rows.0.write().await;
    let long = run.keeper.send(add_to(FIELDS));
    until_held(&engine).await;
    let discard = Discard(key("hash").hash().partition());
    assert_eq!(run.keeper.send(discard).await.unwrap(), Ok(()));
    drop(hold);
    assert_sums(long.await.unwrap(), FIELDS, 1);
}

#[actix::test]
async fn p2_a_transaction_takes_no_dot_of_an_incarnation_that_has_ended_meanwhile() {
    let (engine, run) = with_hash().await;
    let hold = engine.after_rows.0.write().await;
    let long = run.keeper.send(add_to(FIELDS));
    until_held(&engine).await;
    let renewed = run.keeper.send(RenewIncarnation { boot: 0 }).await;
    assert_eq!(renewed.unwrap(), Ok(()));
    drop(hold);
    assert_sums(long.await.unwrap(), FIELDS, 2);
    assert_eq!(run.state("hash").unwrap().context.writers().count(), 2);
}

#[actix::test]
async fn p2_long_and_short_writes_get_different_writers() {
    let (_, run) = with_hash().await;
    let (_, dot) = run.put("other", Clock::default()).await;
    let context = run.state("hash").unwrap().context;
    assert!(
        context
            .writers()
            .all(|writer| writer.ordinal < dot.writer.ordinal)
    );
}

/// A short write with the room that a coordinator has at first.
fn short(commands: Vec<KeyCommand>) -> ReplicaDecide {
    let mut asked = add_to(0);
    asked.edit().op = WriteOp::Commands(commands);
    asked.context.room = Some(UNCOUNTED_BYTES);
    asked
}

#[actix::test]
async fn other_keys_are_written_while_one_command_reads_all_of_a_large_hash() {
    let (engine, run) = with_hash().await;
    engine.rows_read_by_actors.store(0, Ordering::SeqCst);
    let mut asked = short(vec![KeyCommand::Read]);
    let Err(Fault::NoRoom(bytes)) = run.decide_write(asked.clone()).await else {
        panic!("it has room")
    };
    asked.context.room = Some(bytes as usize);
    let hold = engine.after_rows.0.write().await;
    let long = run.keeper.send(asked);
    until_held(&engine).await;
    run.put("other", Clock::default()).await;
    drop(hold);
    assert_eq!(
        applied(long.await.unwrap().unwrap()).returned[0].entries(),
        FIELDS
    );
    assert_eq!(engine.rows_read_by_actors.load(Ordering::SeqCst), 0);
}

#[actix::test]
async fn other_keys_are_written_while_a_short_state_is_merged_into_all_of_a_large_hash() {
    let (engine, run) = with_hash().await;
    let mut concurrent = write("hash", &written(7, 1, 1));
    concurrent.context.deadline += EXTRA_TIME;
    let hold = engine.after_rows.0.write().await;
    let merged = run.keeper.send(concurrent);
    until_held(&engine).await;
    run.put("other", Clock::default()).await;
    drop(hold);
    assert_eq!(merged.await.unwrap(), Ok(()));
    assert_eq!(run.state("hash").unwrap().values().len(), 2);
}

#[actix::test]
async fn p1_a_long_change_that_is_sent_again_counts_once() {
    let (_, run) = with_hash().await;
    let mut asked = add_to(0);
    let edit = Edit::of(ValueType::Map, vec![("field 0".into(), SlotEdit::Add(10))]).ok();
    asked.edit().op = WriteOp::Change(
        ValueChange {
            edit,
            ..ValueChange::default()
        }
        .into(),
    );
    for _ in 0..2 {
        let replies = run
            .keeper
            .send(apply(vec![StoreOp::Decide(asked.clone())]))
            .await;
        assert!(replies.unwrap()[0].is_ok());
    }
    assert_sums(run.decide_write(add_to(1)).await, 1, 12);
}

#[actix::test]
async fn rows_are_fetched_in_the_read_pool_and_the_changes_of_a_hash_keep_their_order() {
    let (engine, run) = with_hash().await;
    let counts = || {
        [&engine.rows_read_by_actors, &engine.rows_read_in_pool]
            .map(|it| it.swap(0, Ordering::SeqCst))
    };
    let reader = LocalReader::new(run.records.clone(), run.publisher.view()).start();
    let (key, wanted) = (key("hash"), Wanted::Entries(vec!["field 1".into()]));
    counts();
    let read = reader.send(ReplicaRead {
        key,
        wanted,
        context: context(),
    });
    assert!(
        read.await
            .unwrap()
            .unwrap()
            .is_some_and(|state| state.len() < 300)
    );
    assert!(matches!(counts(), [0, 1..=usize::MAX]));
    let add = || short(vec![KeyCommand::Add(Some("field 0".into()), 1)]);
    let sent: Vec<_> = (0..200).map(|_| run.keeper.send(add())).collect();
    for (sum, reply) in (2..).zip(sent) {
        assert_sums(reply.await.unwrap(), 1, sum);
    }
    assert!(counts()[1] >= 200);
}

#[actix::test]
async fn the_rows_that_a_script_finds_as_it_runs_are_not_cold_for_the_store() {
    let (engine, run) = with_hash().await;
    for field in [0, 500, 1000] {
        engine.fetched.0.lock().unwrap().clear();
        let script = LuaCall {
            source: format!("field {field}").into(),
            may_write: true,
            may_read: true,
            is_read_only: false,
            is_resp3: false,
            seed: None,
            keys: Vec::new(),
            args: Vec::new(),
        };
        applied(
            run.decide_write(short(vec![KeyCommand::Lua(script.into())]))
                .await
                .unwrap(),
        );
    }
    assert_eq!(engine.fetched.1.load(Ordering::SeqCst), 0);
    assert_sums(run.decide_write(add_to(1)).await, 1, 3);
}

#[actix::test]
async fn a_long_write_does_not_wait_for_that_of_another_key() {
    let (engine, run) = with_hash().await;
    let hold = engine.after_rows.0.write().await;
    let first = run.keeper.send(add_to(FIELDS));
    until_held(&engine).await;
    let other = ReplicaDecide {
        key: key("other"),
        ..add_to(FIELDS)
    };
    let reply = timeout(PATIENCE, run.decide_write(other)).await;
    assert_sums(reply.expect("it has waited"), FIELDS, 1);
    drop(hold);
    assert_sums(first.await.unwrap(), FIELDS, 2);
}

#[actix::test]
async fn a_large_hint_is_refused_by_its_size_and_then_decided_by_a_long_write() {
    let (mut parts, around) = fixture::parts(Arc::new(FakeEngine::default()), Durability::Always);
    parts.hint_bytes = u64::MAX;
    let run = fixture::run_parts((parts, around), Duration::ZERO);
    hints::publish(&run, &["n2", "n3", "n4"]);
    let on_hint = |mut asked: ReplicaDecide| {
        (asked.context.set, asked.edit().read) = (hints::for_node(2), PriorRead::Skipped);
        asked
    };
    assert_sums(run.decide_write(on_hint(add_to(FIELDS))).await, FIELDS, 1);
    let mut asked = on_hint(short(vec![KeyCommand::Add(Some("field 0".into()), 1)]));
    let Err(Fault::NoRoom(bytes)) = run.decide_write(asked.clone()).await else {
        panic!("it has room")
    };
    asked.context.room = Some(bytes as usize);
    assert_sums(run.decide_write(asked).await, 1, 2);
    // Each long write takes the next writer, even if it does not need it.
    let mut other = put("other", "1", Clock::default());
    other.context.set = hints::for_node(2);
    let ordinal = |reply| applied(reply).answer.seen.writers().last().unwrap().ordinal;
    let hint = decode_state(&run.records.hinted(&key("hash")).unwrap().unwrap()).unwrap();
    let first = hint.context.writers().next().unwrap().ordinal;
    assert_eq!(ordinal(run.decide_write(other).await.unwrap()), first + 2);
}

/// A hash with a plain value beside it, so that only all its rows tell what expires.
async fn with_expired_conflict() -> (Arc<FakeEngine>, Run, RemoveExpired) {
    let (engine, run) = with_hash().await;
    let mut value = written(7, 1, 1);
    value.siblings[0].body = Body::of(Some("1".into()), Some(5));
    assert_eq!(
        run.keeper.send(write("hash", &value)).await.unwrap(),
        Ok(())
    );
    let mut context = context();
    context.deadline += EXTRA_TIME;
    let (due, confirmed) = (vec![(5, key("hash"))], BTreeMap::new());
    engine.rows_read_by_actors.store(0, Ordering::SeqCst);
    (
        engine,
        run,
        RemoveExpired {
            due,
            confirmed,
            context,
        },
    )
}

#[actix::test]
async fn expiry_reads_all_of_a_large_hash_beside_the_store() {
    let (engine, run, removal) = with_expired_conflict().await;
    assert_eq!(run.keeper.send(removal).await.unwrap().unwrap().len(), 1);
    assert_eq!(engine.rows_read_by_actors.load(Ordering::SeqCst), 0);
    let state = run.state("hash").unwrap();
    assert_eq!(
        (state.values().len(), state.entries.items.len()),
        (1, FIELDS)
    );
}

#[actix::test]
async fn p16_expiry_leaves_a_large_hash_that_has_changed_since_it_was_read() {
    let (engine, run, removal) = with_expired_conflict().await;
    let mut concurrent = run.state("hash").unwrap();
    let hold = engine.after_rows.0.write().await;
    let removed = run.keeper.send(removal);
    until_held(&engine).await;
    concurrent = sync(&concurrent, &written(8, 1, 1));
    let (state, context) = (concurrent.clone(), context());
    let renewal = run.keeper.send(Recover {
        key: key("hash"),
        state,
        context,
    });
    assert_eq!(renewal.await.unwrap(), Ok(()));
    drop(hold);
    assert_eq!(removed.await.unwrap(), Ok(Vec::new()));
    assert_eq!(run.state("hash"), Some(concurrent));
}

#[actix::test]
async fn a_large_hash_is_discarded_without_reading_its_rows() {
    let (engine, run) = with_hash().await;
    let (key, engine): (_, &FakeEngine) = (key("hash"), &engine);
    engine.rows_read_by_actors.store(0, Ordering::SeqCst);
    let partition = key.hash().partition();
    assert_eq!(run.keeper.send(Discard(partition)).await.unwrap(), Ok(()));
    assert_eq!(engine.rows_read_by_actors.load(Ordering::SeqCst), 0);
    assert_eq!(run.keeper.send(GetStoreStatus).await.unwrap().keys, 0);
    let (shelf, numbers) = (
        crate::storage::RowShelf::Key(key),
        (0..100).collect::<Vec<_>>(),
    );
    let read = engine.at_one_moment(&mut |moment| {
        assert_eq!(moment.rows(&shelf, &numbers)?, Vec::<Bytes>::new());
        Ok(())
    });
    read.unwrap();
}
