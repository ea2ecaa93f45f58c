//! That a slow disk holds up only the operations that need it.

use super::*;
use crate::actors::store::local_reader::LocalReader;
use crate::actors::view::replica::ReplicaRead;

#[actix::test]
async fn cached_keys_are_read_and_written_while_others_wait_for_the_disk() {
    let engine = FakeEngine::with_disk();
    let run = run(engine.clone(), Durability::Always);
    let (stored, _) = run.put("cold read", Clock::default()).await;
    let reader = LocalReader::new(run.records.clone(), run.publisher.view()).start();
    let read = |name| {
        let (key, context) = (key(name), context());
        reader.send(ReplicaRead {
            key,
            wanted: crate::dynamo::record::Wanted::Whole,
            context,
        })
    };

    let busy = engine.disk.as_ref().unwrap().write().await;
    let cold_read = read("cold read");
    let cold_put = run.keeper.send(put("cold put", "1", Clock::default()));
    let merge = StoreOp::Write(write("cold merge", &written(7, 1, 1)).into());
    let cold_merge = run.keeper.send(apply(vec![merge]));
    let (hot, _) = run.put("hot", Clock::default()).await;
    assert_eq!(read("hot").await.unwrap(), Ok(Some(hot.state)));
    let status = run.keeper.send(GetStoreStatus).await.unwrap();
    assert_eq!((status.keys, status.depth), (2, 2));

    drop(busy);
    assert_eq!(cold_read.await.unwrap(), Ok(Some(stored.state)));
    applied(cold_put.await.unwrap().unwrap());
    assert_eq!(cold_merge.await.unwrap(), [Ok(Done::Written)]);
    assert_eq!(run.state("cold merge"), Some(written(7, 1, 1)));
}

#[actix::test]
async fn a_write_that_waits_for_the_disk_during_a_stop_is_refused_and_not_stored() {
    let engine = FakeEngine::with_disk();
    let run = run(engine.clone(), Durability::Always);
    let busy = engine.disk.as_ref().unwrap().write().await;
    let late = run.keeper.send(put("cold", "1", Clock::default()));
    assert_eq!(run.keeper.send(CloseStore).await.unwrap(), Ok(()));
    drop(busy);
    assert_eq!(late.await.unwrap(), Err(Fault::Overloaded));
    assert_eq!(run.state("cold"), None);
}
