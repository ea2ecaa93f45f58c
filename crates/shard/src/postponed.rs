//! The batches whose first request was stopped for a reason that soon passes, such as a jump of the leader's clock.
//!
//! They run again at each upkeep, so their clients wait briefly instead of getting an error. Other batches go on. A
//! connection has one batch in flight, which bounds the table.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::ToLeader;
use crate::waiters::AnswerAddress;

/// After this time, a batch gets the error.
const POSTPONED_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct PostponedBatches(BTreeMap<AnswerAddress, PostponedBatch>);

struct PostponedBatch {
    deadline: Duration,
    /// `None` once it is back in the inbox.
    message: Option<ToLeader>,
}

impl PostponedBatches {
    /// A batch begins to run. Returns its deadline if it may still be postponed.
    pub(crate) fn begin(&mut self, to: AnswerAddress, now: Duration) -> Option<Duration> {
        let earlier = self.0.remove(&to).map(|it| it.deadline);
        Some(earlier.unwrap_or(now + POSTPONED_TIME)).filter(|deadline| now < *deadline)
    }

    pub(crate) fn add(&mut self, to: AnswerAddress, deadline: Duration, message: ToLeader) {
        let message = Some(message);
        self.0.insert(to, PostponedBatch { deadline, message });
    }

    /// The messages that run again, each with its link.
    pub(crate) fn take_messages(&mut self) -> impl Iterator<Item = (u64, ToLeader)> {
        (self.0.iter_mut()).filter_map(|(to, it)| Some((to.link, it.message.take()?)))
    }

    /// Returns whether the batch was postponed.
    pub(crate) fn remove(&mut self, to: AnswerAddress) -> bool {
        self.0.remove(&to).is_some()
    }

    pub(crate) fn remove_link(&mut self, link: u64) {
        self.0.retain(|to, _| to.link != link);
    }
}
