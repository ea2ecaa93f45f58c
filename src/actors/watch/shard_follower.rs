//! Asks the shard's leader for the notices of its keys. That works alike on every node, whether it votes or not.

use std::rc::Rc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::dynamo::watch::Interest;
use crate::shard::{NOTICE_WAIT, NoticeQuery, ShardNotice};

/// Without an answer for this long, changes may be missing. It leaves room for an election.
const SILENCE: Duration = NOTICE_WAIT.saturating_add(Duration::from_secs(3));

/// The pause between two queries. Under load, each page then covers many changes.
const QUERY_PAUSE: Duration = Duration::from_millis(2);

/// The pause before a query that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// One listener's place among the shard's changes.
pub struct ShardFollower {
    access: Rc<ShardAccess>,
    interest: watch::Receiver<Interest>,
    after: Option<u64>,
}

impl ShardFollower {
    pub fn new(access: Rc<ShardAccess>, interest: watch::Receiver<Interest>) -> Self {
        Self {
            access,
            interest,
            after: None,
        }
    }

    /// Waits for the next notices, of which there may be none. `None` means that changes may have been missed, and is
    /// always the first result. Each change after a result is followed by its notice, or by `None`.
    pub async fn next(&mut self) -> Option<Vec<ShardNotice>> {
        let deadline = Instant::now() + SILENCE;
        sleep(QUERY_PAUSE).await;
        while Instant::now() < deadline {
            let query = NoticeQuery {
                after: self.after,
                interest: self.interest.borrow_and_update().clone(),
                waits: true,
            };
            let outdated = async { self.interest.changed().await.unwrap_or_default() };
            let Ok(page) = self.access.notices(query.clone(), deadline, outdated).await else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            // A new watcher may need notices that this page has left out.
            if page.notices.is_none() || query.interest == *self.interest.borrow() {
                self.after = Some(page.end);
            }
            return page.notices;
        }
        None
    }
}
