//! Lets the watchers of one worker thread share a read that they all need.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::Hash;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use tokio::time::sleep;

/// How long a call waits for further callers. One notice wakes many watchers.
const GATHER_TIME: Duration = Duration::from_millis(1);

/// Runs a bounded number of calls at once. A caller joins an equal call only if that has not begun,
/// so no answer is older than its question.
#[derive(Debug)]
pub(super) struct SharedCalls<Q, A> {
    waiting: RefCell<HashMap<Q, Vec<oneshot::Sender<A>>>>,
    turns: Semaphore,
}

impl<Q: Clone + Eq + Hash + 'static, A: Clone + 'static> SharedCalls<Q, A> {
    pub(super) fn at_most(calls: usize) -> Rc<Self> {
        Rc::new(Self {
            waiting: RefCell::default(),
            turns: Semaphore::new(calls),
        })
    }

    /// The answer of `call`, or of an equal one. It fails only when the thread stops.
    pub(super) fn join(
        self: &Rc<Self>,
        question: Q,
        call: impl Future<Output = A> + 'static,
    ) -> oneshot::Receiver<A> {
        let (reply, answer) = oneshot::channel();
        let mut waiting = self.waiting.borrow_mut();
        let callers = waiting.entry(question.clone()).or_default();
        callers.push(reply);
        if callers.len() == 1 {
            actix::spawn(self.clone().run(question, call));
        }
        answer
    }

    async fn run(self: Rc<Self>, question: Q, call: impl Future<Output = A>) {
        sleep(GATHER_TIME).await;
        let _turn = self.turns.acquire().await;
        let callers = self.waiting.borrow_mut().remove(&question);
        let callers = callers.unwrap_or_default();
        if callers.iter().all(oneshot::Sender::is_closed) {
            return;
        }
        let answer = call.await;
        for caller in callers {
            let _may_have_left = caller.send(answer.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[actix::test]
    async fn a_call_is_shared_only_until_it_begins() {
        let calls = SharedCalls::at_most(1);
        let ((begin, begun), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let first = calls.join("a", async move {
            begin.send(()).unwrap();
            ended.await.unwrap()
        });
        let (early, other) = (calls.join("a", ready(2)), calls.join("b", ready(3)));
        begun.await.unwrap();
        let late = calls.join("a", ready(4));
        end.send(1).unwrap();
        let answers = [first.await, early.await, other.await, late.await];
        assert_eq!(answers.map(Result::unwrap), [1, 1, 3, 4]);
    }
}
