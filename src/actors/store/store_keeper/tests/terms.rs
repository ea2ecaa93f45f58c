//! The promises of a store, and the writes of strong keys that they fence.

use std::sync::Arc;

use super::fixture::{Run, parts, put, run_parts, write, written};
use super::*;
use crate::actors::view::ring_view::View;
use crate::dynamo::fixture::{all_strong, id, owned_by};
use crate::dynamo::key::Partition;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::terms::TermTable;
use crate::dynamo::update::StrongCall;
use crate::dynamo::version::{Clock, Ledger, Term, WriteStamp};
use crate::storage::MemoryEngine;

fn term(number: u64) -> Term {
    Term { era: 5, number }
}

fn start(engine: &Arc<MemoryEngine>, durability: Durability) -> Run {
    let (parts, around) = parts(engine.clone(), durability);
    super::super::terms::load(&**engine, &parts.records).unwrap();
    let run = run_parts((parts, around), Duration::MAX);
    let mut view = View::without_ring(id("n1"));
    view.ring = Some(all_strong(owned_by(&["n1", "n2", "n3"], None)).into());
    run.publisher.publish(view);
    run
}

async fn promise(run: &Run, number: u64, is_won: bool) {
    let agreed: TermTable = Partition::all().map(|it| (it, term(number))).collect();
    let won = if is_won {
        agreed.clone()
    } else {
        TermTable::default()
    };
    assert_eq!(
        run.keeper.send(PromiseTerms { agreed, won }).await.unwrap(),
        Ok(())
    );
}

async fn fenced(run: &Run, key: &str, term: Term) -> Result<(), Fault> {
    let mut state = written(9, 1, 1);
    let stamp = WriteStamp { term, count: 1 };
    state.ledger = Some(Arc::new(Ledger {
        stamp,
        ..Ledger::default()
    }));
    let mut write = write(key, &state);
    write.context.set = OwnerSet::Strong;
    run.keeper.send(write).await.unwrap()
}

async fn decide(run: &Run, number: u64) -> Result<(), Fault> {
    let mut asked = put("own", "1", Clock::default());
    asked.context.set = OwnerSet::Strong;
    asked.edit().terms.strong = Some(Box::new(StrongCall {
        term: term(number),
        id: asked.write.request.id + 1,
        compared: Some(State::default()),
        ..StrongCall::default()
    }));
    run.decide_write(asked).await.map(drop)
}

#[actix::test]
async fn p20_an_owner_refuses_the_writes_of_lower_terms_and_other_eras_also_after_a_restart() {
    let engine = Arc::<MemoryEngine>::default();
    let run = start(&engine, Durability::Always);
    assert_eq!(fenced(&run, "before", term(1)).await, Ok(()));
    promise(&run, 2, false).await;
    for run in [run, start(&engine, Durability::Always)] {
        assert_eq!(fenced(&run, "lower", term(1)).await, Err(Fault::Fenced));
        assert_eq!(
            fenced(&run, "other", Term { era: 6, number: 2 }).await,
            Err(Fault::Fenced)
        );
        assert_eq!(run.state("lower"), None);
        assert_eq!(fenced(&run, "higher", term(3)).await, Ok(()));
    }
}

#[actix::test]
async fn p20_a_term_ends_with_a_higher_promise_and_with_its_process() {
    let engine = Arc::<MemoryEngine>::default();
    let run = start(&engine, Durability::Always);
    promise(&run, 1, true).await;
    assert_eq!(decide(&run, 1).await, Ok(()));
    promise(&run, 2, false).await;
    assert_eq!(
        [decide(&run, 1).await, decide(&run, 2).await],
        [Err(Fault::Fenced); 2]
    );
    promise(&run, 3, true).await;
    assert_eq!(decide(&run, 3).await, Ok(()));
    let restarted = start(&engine, Durability::Always);
    assert_eq!(decide(&restarted, 3).await, Err(Fault::Fenced));
}

#[actix::test]
async fn p20_only_the_holder_writes_a_strong_key_and_each_write_is_synced() {
    let run = start(&Arc::default(), Durability::Os);
    let ordinary = run.decide_write(put("own", "1", Clock::default())).await;
    assert_eq!(ordinary, Err(Fault::Fenced));
    promise(&run, 1, true).await;
    decide(&run, 1).await.unwrap();
    let syncs = async || run.keeper.send(GetStoreStatus).await.unwrap().syncs;
    let before = syncs().await;
    decide(&run, 1)
        .await
        .and(fenced(&run, "other", term(1)).await)
        .unwrap();
    assert_eq!(syncs().await, before + 2);
}
