//! The work of a connection that is under way.

use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::DatabaseKey;
use crate::commands::reply::RespReply;

/// Commands that run together, with their results or the future of those.
pub(super) struct NumberedWork<R> {
    pub(super) key: Option<DatabaseKey>,
    /// The numbers of the commands that the results belong to.
    pub(super) numbers: Vec<usize>,
    pub(super) results: R,
}

type StartedWork = NumberedWork<LocalBoxFuture<'static, Vec<RespReply>>>;
type FinishedWork = NumberedWork<Vec<RespReply>>;

/// The futures of the commands that one connection is currently running.
#[derive(Default)]
pub(super) struct RunningWork {
    /// Most connections run one command at a time. In the set, each would wake its connection once more.
    first: Option<StartedWork>,
    others: FuturesUnordered<StartedWork>,
}

impl Future for StartedWork {
    type Output = FinishedWork;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<FinishedWork> {
        self.results.poll_unpin(cx).map(|results| NumberedWork {
            key: self.key.take(),
            numbers: take(&mut self.numbers),
            results,
        })
    }
}

impl RunningWork {
    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none() && self.others.is_empty()
    }

    pub(super) fn push(&mut self, work: StartedWork) {
        if self.is_empty() {
            self.first = Some(work);
        } else {
            self.others.push(work);
        }
    }

    /// Drives the work until some has ended.
    pub(super) fn next_finished(&mut self, cx: &mut Context<'_>) -> Option<FinishedWork> {
        if let Some(first) = &mut self.first
            && let Poll::Ready(finished) = first.poll_unpin(cx)
        {
            self.first = None;
            return Some(finished);
        }
        if !self.others.is_empty()
            && let Poll::Ready(finished) = self.others.poll_next_unpin(cx)
        {
            return finished;
        }
        None
    }
}
