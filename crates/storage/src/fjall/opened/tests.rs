//! Tests of the open database.

use super::*;

#[test]
fn a_commit_does_not_wait_forever_for_idle_workers() {
    let dir = tempfile::tempdir().unwrap();
    let opened = Opened::open(dir.path(), false, &MemoryBudget::default(), None).unwrap();
    for _ in HALT_MARGIN..RUNS_HALT {
        opened.records.insert("key", "old").unwrap();
        // This flush wakes no worker.
        opened.records.tree.flush_active_memtable(0).unwrap();
    }
    let key = Key::new("key".into()).unwrap();
    let change = Mutation::Remove(key.hash().partition(), key);
    opened.commit(vec![change], Sync::Os).unwrap();
    assert_eq!(opened.records.tree.l0_run_count(), 0);
}
