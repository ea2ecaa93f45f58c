//! Writes whose first attempt may have been applied by an unreachable node.
//!
//! The first attempt appears when that node returns, possibly many writes later. Remembering all
//! requests would bloat busy keys, so the deciding owner remembers those that were in flight when the node
//! was lost. Before it has noticed the loss, it recognises them by their delay: their client has
//! waited for a timeout.

use super::DecideRequest;
use crate::dynamo::record::State;
use crate::dynamo::version::{Reason, Remembered};

/// When a request was decided here, relative to the loss of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// Shortly before the loss was noticed, so possibly after the loss itself.
    JustBefore,
    /// After the loss was noticed.
    Since,
}

impl State {
    /// Marks a newly decided keyed write as late, if its client has seen no recent write.
    /// `is_recent` returns whether another request is recent.
    pub fn remember_late(&mut self, write: &DecideRequest, is_recent: impl Fn(u128) -> bool) {
        if self.is_seen(write, is_recent) {
            return;
        }
        let keyed = |r: &&mut Remembered| r.request == write.request && r.reason == Reason::Keyed;
        let late = self.remembered.iter_mut().filter(keyed);
        late.for_each(|r| r.reason = Reason::Late);
        self.trim_remembered();
    }

    /// Remembers possible retries separately, after `write` was decided. `moment` returns when this
    /// node decided a request; `None` if unknown or long before the loss.
    pub fn remember_retries(
        &mut self,
        write: &DecideRequest,
        moment: impl Fn(u128) -> Option<Moment>,
    ) {
        // A client that has seen a later write is not retrying.
        let is_new = self.is_seen(write, |id| moment(id) == Some(Moment::Since));
        let may_be_retry = |r: &&Remembered| match moment(r.request.id) {
            Some(Moment::JustBefore) => true,
            Some(Moment::Since) => r.request == write.request && !is_new,
            None => false,
        };
        let is_keyed = |r: &&Remembered| matches!(r.reason, Reason::Keyed | Reason::Late);
        let keyed = self.remembered.iter().filter(is_keyed);
        let retries = keyed.filter(may_be_retry).map(|r| Remembered {
            reason: Reason::Retried,
            ..*r
        });
        self.remember_all(retries.collect());
    }

    /// Whether the write's clock covers a write whose request matches.
    fn is_seen(&self, write: &DecideRequest, is_such: impl Fn(u128) -> bool) -> bool {
        let mut others = self
            .remembered
            .iter()
            .filter(|r| r.request != write.request);
        others.any(|r| write.seen.seen.covers(r.dot) && is_such(r.request.id))
    }
}
