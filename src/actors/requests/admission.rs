//! Admits as many requests as the node allows, and starts a coordinator for each.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use actix::prelude::{Actor, Context, Handler, ResponseFuture};
use tokio::time::Instant;

use crate::actors::requests::action_log::{ActionLog, LoggedOperation};
use crate::actors::requests::list_coordinator::ListCoordinator;
use crate::actors::requests::read_coordinator::ReadCoordinator;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::request::{
    AnswerTo, Failure, List, ListAnswer, Read, ReadAnswer, Write, WriteAnswer,
};
use crate::actors::requests::write_coordinator::WriteCoordinator;
use crate::actors::view::background::Background;
use crate::actors::view::deferred::Deferred;
use crate::actors::view::replica::UNBOUNDED;
use crate::dynamo::version::{RequestId, WriteKind};
use crate::metrics::operations::{Operation, OperationCounts, Outcome};

/// Counts the requests in flight on a node, over all its workers, and how they ended.
#[derive(Debug, Clone)]
pub struct InFlight {
    shared: Arc<InFlightCounts>,
    limit: usize,
}

#[derive(Debug, Default)]
struct InFlightCounts {
    now: AtomicUsize,
    counts: OperationCounts,
}

/// How long a client waits at most.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadlines {
    /// For a read.
    pub read: Duration,
    /// For a write.
    pub write: Duration,
}

/// Held by a request until its answer. What follows the answer is bounded by the peers' queues.
#[derive(Debug)]
struct RequestPermit(Arc<InFlightCounts>);

impl InFlight {
    /// Allows `most` concurrent requests.
    #[must_use]
    pub fn at_most(limit: usize) -> Self {
        Self {
            shared: Arc::default(),
            limit,
        }
    }

    /// The number of requests in flight.
    #[must_use]
    pub fn count(&self) -> usize {
        self.shared.now.load(Ordering::Relaxed)
    }

    /// The outcomes of all requests so far.
    #[must_use]
    pub fn counts(&self) -> &OperationCounts {
        &self.shared.counts
    }

    /// The limit of concurrent requests.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.limit
    }

    fn take(&self) -> Option<RequestPermit> {
        let permit = RequestPermit(self.shared.clone());
        let before = self.shared.now.fetch_add(1, Ordering::Relaxed);
        (before < self.limit).then_some(permit)
    }
}

impl RequestPermit {
    /// Counts the outcome, and releases the permit.
    fn release<T: CountedAnswer>(
        self,
        operation: Operation,
        answer: &Result<T, Failure>,
        took: Duration,
    ) {
        let counts = &self.0.counts;
        counts.took(operation, took);
        match answer {
            Ok(answer) => answer.count(operation, counts),
            Err(failure) => counts.ended(operation, failure.outcome()),
        }
    }
}

/// A successful answer that updates the operation counters.
trait CountedAnswer {
    fn count(&self, operation: Operation, counts: &OperationCounts);
}

impl CountedAnswer for ReadAnswer {
    fn count(&self, operation: Operation, counts: &OperationCounts) {
        let siblings = self.state.values().len();
        counts.showed(siblings);
        if self.acks.hinted > 0 {
            counts.hinted(operation);
        }
        let outcome = if siblings > 0 {
            Outcome::Done
        } else {
            Outcome::NotFound
        };
        counts.ended(operation, outcome);
    }
}

impl CountedAnswer for WriteAnswer {
    fn count(&self, operation: Operation, counts: &OperationCounts) {
        if self.acks.hinted > 0 {
            counts.hinted(operation);
        }
        counts.ended(operation, Outcome::Done);
    }
}

impl CountedAnswer for ListAnswer {
    fn count(&self, operation: Operation, counts: &OperationCounts) {
        counts.ended(operation, Outcome::Done);
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.0.now.fetch_sub(1, Ordering::Relaxed);
    }
}

/// One per worker thread.
#[derive(Debug)]
pub struct Admission {
    router: ReplicaRouter,
    in_flight: InFlight,
    deadlines: Deadlines,
    background: Background,
    actions: ActionLog,
    /// Distinguishes the requests that brought no `Idempotency-Key`: random, then counted up.
    next_request: u128,
}

impl Admission {
    /// The admission of one worker. It reports latency to `background` and outcomes to `actions`.
    /// `salt` is random.
    #[must_use]
    pub fn new(
        router: ReplicaRouter,
        in_flight: InFlight,
        deadlines: Deadlines,
        (background, actions): (Background, ActionLog),
        salt: u128,
    ) -> Self {
        Self {
            router,
            in_flight,
            deadlines,
            background,
            actions,
            next_request: salt,
        }
    }

    #[expect(
        clippy::result_large_err,
        reason = "a refusal is moved once, to whoever waits for it"
    )]
    fn take_permit(&self, operation: Operation) -> Result<RequestPermit, Failure> {
        let permit = if self.router.view().ring_to_serve().is_none() {
            Err(Failure::NotServing)
        } else {
            self.in_flight.take().ok_or(Failure::Overloaded)
        };
        if let Err(failure) = &permit {
            self.in_flight.counts().ended(operation, failure.outcome());
        }
        permit
    }
}

impl Actor for Admission {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(UNBOUNDED);
    }
}

impl Handler<Read> for Admission {
    type Result = Deferred<Result<ReadAnswer, Failure>>;

    fn handle(&mut self, read: Read, _ctx: &mut Self::Context) -> Self::Result {
        let action = self.actions.read(&read);
        let permit = match self.take_permit(Operation::Get) {
            Ok(permit) => permit,
            Err(failure) => return refuse(action.as_ref(), LoggedOperation::read_ends, failure),
        };
        let (reply, deferred) = Deferred::new();
        let (began, background) = (Instant::now(), self.background.clone());
        let deadline = began + self.deadlines.read;
        let ends = AnswerTo::new(move |answer| {
            let took = began.elapsed();
            permit.release(Operation::Get, &answer, took);
            if counts_as_served(&answer) {
                background.read_answered(took);
            }
            if let Some(action) = action {
                action.read_ends(&answer, took);
            }
            reply.send(answer);
        });
        ReadCoordinator::new(self.router.clone(), read, deadline, ends).start();
        deferred
    }
}

impl Handler<Write> for Admission {
    type Result = Deferred<Result<WriteAnswer, Failure>>;

    fn handle(&mut self, write: Write, _ctx: &mut Self::Context) -> Self::Result {
        let operation = match write.operation.kind {
            WriteKind::Create => Operation::Create,
            WriteKind::Put => Operation::Put,
            WriteKind::Delete => Operation::Delete,
            WriteKind::Change => Operation::Change,
        };
        let action = self.actions.write(&write);
        let permit = match self.take_permit(operation) {
            Ok(permit) => permit,
            Err(failure) => return refuse(action.as_ref(), LoggedOperation::write_ends, failure),
        };
        let (reply, deferred) = Deferred::new();
        let (began, background) = (Instant::now(), self.background.clone());
        let deadline = began + self.deadlines.write;
        self.next_request = self.next_request.wrapping_add(1);
        let anonymous = RequestId {
            id: self.next_request,
            fingerprint: 0,
        };
        let ends = AnswerTo::new(move |answer| {
            let took = began.elapsed();
            permit.release(operation, &answer, took);
            if counts_as_served(&answer) {
                background.write_answered(took);
            }
            if let Some(action) = action {
                action.write_ends(&answer, took);
            }
            reply.send(answer);
        });
        WriteCoordinator::new(self.router.clone(), write, anonymous, deadline, ends).start();
        deferred
    }
}

impl Handler<List> for Admission {
    type Result = ResponseFuture<Result<ListAnswer, Failure>>;

    fn handle(&mut self, list: List, _ctx: &mut Self::Context) -> Self::Result {
        let (actions, options, began) =
            (self.actions.clone(), list.options.clone(), Instant::now());
        let permit = self.take_permit(Operation::List);
        let deadline = began + self.deadlines.read;
        let listing = ListCoordinator::new(self.router.clone(), list, deadline);
        Box::pin(async move {
            let answer = match permit {
                Ok(permit) => {
                    let answer = listing.run().await;
                    permit.release(Operation::List, &answer, began.elapsed());
                    answer
                }
                Err(failure) => Err(failure),
            };
            actions.list_ends(&options, &answer, began.elapsed());
            answer
        })
    }
}

fn refuse<T: 'static>(
    action: Option<&LoggedOperation>,
    ends: fn(&LoggedOperation, &Result<T, Failure>, Duration),
    failure: Failure,
) -> Deferred<Result<T, Failure>> {
    let answer = Err(failure);
    if let Some(action) = action {
        ends(action, &answer, Duration::ZERO);
    }
    let (reply, deferred) = Deferred::new();
    reply.send(answer);
    deferred
}

/// Whether the latency reflects the node's load. A refusal is quick however busy the node is.
fn counts_as_served<T>(answer: &Result<T, Failure>) -> bool {
    matches!(answer, Ok(_) | Err(Failure::DeadlineExceeded(_)))
}

#[cfg(test)]
mod tests {
    use tokio::time::pause;

    use super::*;
    use crate::actors::view::background::tests::background;
    use crate::dynamo::quorum::Fault;
    use crate::dynamo::version::{State, WriteKind};
    use crate::testing::fake::{Stage, a_read, a_write, held, minted, settle};

    fn admit(stage: &Stage, limit: usize) -> (actix::Addr<Admission>, InFlight) {
        let in_flight = InFlight::at_most(limit);
        let deadlines = Deadlines {
            read: Duration::from_secs(2),
            write: Duration::from_secs(4),
        };
        let router = stage.router.clone();
        let shared = (background(), ActionLog::off());
        let admission = Admission::new(router, in_flight.clone(), deadlines, shared, u128::MAX);
        (admission.start(), in_flight)
    }

    fn put() -> Write {
        a_write(WriteKind::Put)
    }

    #[actix::test]
    async fn one_request_too_many_is_refused_before_anything_is_sent() {
        pause();
        let mut stage = Stage::new(&["a"], None);
        let (admission, in_flight) = admit(&stage, 1);
        let first = actix::spawn(admission.send(put()));
        let (_, mint, answer) = stage.mint().await;
        assert_eq!((in_flight.count(), in_flight.capacity()), (1, 1));
        let write = admission.send(put()).await.unwrap();
        assert!(matches!(write, Err(Failure::Overloaded)), "{write:?}");
        let read = admission.send(a_read()).await.unwrap();
        assert!(matches!(read, Err(Failure::Overloaded)), "{read:?}");
        settle().await;
        stage.assert_quiet();
        assert_eq!(in_flight.count(), 1, "a refusal gives nothing back");
        answer.send(Ok(minted(&State::default(), &mint))).unwrap();
        assert!(first.await.unwrap().unwrap().is_ok());
        assert_eq!(in_flight.count(), 0);
        let read = actix::spawn(admission.send(a_read()));
        let (_, _, answer) = stage.read().await;
        answer.send(Ok(held(&[]))).unwrap();
        assert!(read.await.unwrap().unwrap().is_ok());
        assert_eq!(in_flight.count(), 0);
        let counts = in_flight.counts();
        let ended = [
            (Operation::Put, Outcome::Done, 1),
            (Operation::Put, Outcome::Overloaded, 1),
            (Operation::Get, Outcome::Overloaded, 1),
            (Operation::Get, Outcome::NotFound, 1),
            (Operation::Get, Outcome::Done, 0),
        ];
        for (operation, outcome, times) in ended {
            let counted = counts.outcomes(operation, outcome);
            assert_eq!(counted, times, "{operation:?} {outcome:?}");
        }
        assert_eq!(
            counts.durations(Operation::Put).count(),
            1,
            "of those let in"
        );
        assert_eq!(counts.siblings().steps.first(), Some(&1));
    }

    #[actix::test]
    async fn the_place_of_a_client_that_went_away_is_given_back_with_the_answer() {
        pause();
        let mut stage = Stage::new(&["a"], None);
        let (admission, in_flight) = admit(&stage, 1);
        let client = actix::spawn(admission.send(put()));
        let (_, _, answer) = stage.mint().await;
        client.abort();
        settle().await;
        assert_eq!(in_flight.count(), 1, "the write goes on");
        answer.send(Err(Fault::Unreachable)).unwrap();
        settle().await;
        assert_eq!(in_flight.count(), 0);
    }

    #[actix::test]
    async fn a_node_without_a_ring_serves_nobody() {
        pause();
        let mut stage = Stage::new(&["a"], None);
        stage.forget_ring();
        let (admission, in_flight) = admit(&stage, 1);
        let write = admission.send(put()).await.unwrap();
        assert!(matches!(write, Err(Failure::NotServing)), "{write:?}");
        let read = admission.send(a_read()).await.unwrap();
        assert!(matches!(read, Err(Failure::NotServing)), "{read:?}");
        assert_eq!(in_flight.count(), 0);
        stage.assert_quiet();
    }

    #[actix::test]
    async fn requests_without_a_key_of_their_own_are_told_apart() {
        pause();
        let mut stage = Stage::new(&["a"], None);
        let (admission, _) = admit(&stage, 9);
        let _pending = [put(), put()].map(|write| actix::spawn(admission.send(write)));
        let (first, second) = (stage.mint().await.1, stage.mint().await.1);
        assert_ne!(first.mint.request.id, second.mint.request.id);
        assert!(first.mint.remember.is_none() && second.mint.remember.is_none());
    }
}
