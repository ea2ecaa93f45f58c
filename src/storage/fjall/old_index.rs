//! Some releases kept an index of expiry times behind the records. Nothing reads it; merges drop it.

use std::sync::Arc;

use lsm_tree::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};

/// Its keys begin so. A record has its partition there, of which there are fewer.
const FRONT: [u8; 2] = [u8::MAX; 2];

struct DropOldIndex;

pub(super) fn filter_of(keyspace: &str) -> Option<Arc<dyn Factory>> {
    (keyspace == "records").then(|| Arc::new(DropOldIndex) as _)
}

impl Factory for DropOldIndex {
    fn name(&self) -> &'static str {
        "old index"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Self)
    }
}

impl CompactionFilter for DropOldIndex {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        Ok(if item.key().starts_with(&FRONT) {
            Verdict::Destroy
        } else {
            Verdict::Keep
        })
    }
}
