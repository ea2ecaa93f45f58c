//! The commands of one connection that run on the shard. They run in their order, with one batch in flight.

use std::collections::VecDeque;
use std::mem::take;
use std::rc::Rc;
use std::task::{Context, Poll};

use futures_util::future::LocalBoxFuture;

use crate::commands::arguments::Parsed;
use crate::commands::reply::RespReply;
use crate::resp::shard::ShardWork;

/// An idle connection keeps room for this many works.
const KEPT_WORKS: usize = 4;

/// The results of the first works, and the works that have not run. An error means that none of those may run.
pub(in crate::resp) type ShardProgress = (Parsed<Vec<RespReply>>, VecDeque<ShardWork>);

/// Runs one batch from the front of some works.
pub(in crate::resp) type RunOnShard =
    Rc<dyn Fn(VecDeque<ShardWork>) -> LocalBoxFuture<'static, ShardProgress>>;

#[derive(Default)]
pub(super) struct ShardLane {
    /// The number of each unanswered work, and whether it may block. The running ones come first.
    numbers: VecDeque<(usize, bool)>,
    waiting: VecDeque<ShardWork>,
    running: Option<LocalBoxFuture<'static, ShardProgress>>,
    /// The answer to all further works, once the connection must close.
    end: Option<RespReply>,
}

impl ShardLane {
    pub(super) fn push(&mut self, number: usize, work: ShardWork) {
        self.numbers.push_back((number, work.may_wait()));
        self.waiting.push_back(work);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether the running command may block.
    pub(super) fn may_wait(&self) -> bool {
        self.is_running() && self.numbers.front().is_some_and(|it| it.1)
    }

    /// The number of its first work, if that has not begun.
    pub(super) fn next_to_start(&self) -> Option<usize> {
        (self.numbers.front().filter(|_| !self.is_running())).map(|it| it.0)
    }

    pub(super) fn start(&mut self, run: &RunOnShard) {
        self.running = Some(match self.end.clone() {
            None => run(take(&mut self.waiting)),
            Some(end) => Box::pin(async { (Err(end), VecDeque::new()) }),
        });
    }

    /// Returns the numbers of the works that have ended, and their results.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Option<(Vec<usize>, Vec<RespReply>)> {
        let Poll::Ready((results, mut unrun)) = self.running.as_mut()?.as_mut().poll(cx) else {
            return None;
        };
        self.running = None;
        unrun.append(&mut self.waiting);
        let results = results.unwrap_or_else(|end| {
            unrun.clear();
            vec![self.end.insert(end).clone(); self.numbers.len()]
        });
        let ended = self.numbers.drain(..self.numbers.len() - unrun.len());
        let ended = ended.map(|(number, _)| number).collect();
        if unrun.is_empty() {
            unrun.shrink_to(KEPT_WORKS);
            self.numbers.shrink_to(KEPT_WORKS);
        }
        self.waiting = unrun;
        Some((ended, results))
    }
}
