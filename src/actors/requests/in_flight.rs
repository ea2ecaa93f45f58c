//! The requests in flight on a node: their limit, and the counts of how they have ended.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::actors::requests::request::{
    Failure, ListAnswer, ReadAnswer, WriteAnswer, refused_bytes,
};
use crate::actors::requests::sample::{RequestSample, SampledRequest};
use crate::actors::requests::waits::WaitLedger;
use crate::limits::Traffic;
use crate::metrics::operations::{Operation, OperationCounts, Outcome};
use crate::wire::state::size_hint;

/// Counts the requests in flight on a node, over all its workers, and how they ended.
#[derive(Debug, Clone)]
pub struct InFlight {
    shared: Arc<InFlightCounts>,
    limit: usize,
}

#[derive(Debug)]
struct InFlightCounts {
    now: AtomicUsize,
    counts: OperationCounts,
    sample: RequestSample,
    traffic: Arc<Traffic>,
}

/// Held by a request until its answer. What follows the answer is bounded by the peers' queues.
#[derive(Debug)]
pub(super) struct RequestPermit(Arc<InFlightCounts>);

impl InFlight {
    /// Allows `most` concurrent requests.
    pub fn at_most(limit: usize) -> Self {
        Self::sharing(limit, Arc::default())
    }

    /// Allows `limit` concurrent requests, whose records count as this traffic.
    pub fn sharing(limit: usize, traffic: Arc<Traffic>) -> Self {
        let shared = Arc::new(InFlightCounts {
            now: AtomicUsize::new(0),
            counts: OperationCounts::default(),
            sample: RequestSample::default(),
            traffic,
        });
        Self { shared, limit }
    }

    /// The bytes in flight.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.shared.traffic
    }

    /// The number of requests in flight.
    pub fn count(&self) -> usize {
        self.shared.now.load(Ordering::Relaxed)
    }

    /// The outcomes of all requests so far.
    pub fn counts(&self) -> &OperationCounts {
        &self.shared.counts
    }

    /// The hottest keys and the slowest requests.
    pub fn sample(&self) -> &RequestSample {
        &self.shared.sample
    }

    /// The limit of concurrent requests.
    pub fn capacity(&self) -> usize {
        self.limit
    }

    pub(super) fn take(&self) -> Option<RequestPermit> {
        let (permit, before) = self.take_anyway();
        (before < self.limit).then_some(permit)
    }

    /// A permit even beyond the limit, and the number of the others.
    pub(super) fn take_anyway(&self) -> (RequestPermit, usize) {
        let before = self.shared.now.fetch_add(1, Ordering::Relaxed);
        (RequestPermit(self.shared.clone()), before)
    }
}

impl RequestPermit {
    /// Counts the outcome, and releases the permit.
    pub(super) fn release<T: CountedAnswer>(
        self,
        request: &SampledRequest,
        answer: &Result<T, Failure>,
        (took, waits): (Duration, Option<WaitLedger>),
    ) {
        let (counts, operation) = (&self.0.counts, request.operation);
        counts.took(operation, took);
        if let Some(bytes) = answer
            .as_ref()
            .map_or_else(refused_bytes, |a| Some(a.record_bytes()))
        {
            self.0.traffic.saw_record(bytes);
        }
        let outcome = match answer {
            Ok(answer) => answer.count(operation, counts),
            Err(failure) => failure.into(),
        };
        counts.ended(operation, outcome);
        self.0.sample.ended(request, outcome, took, waits.as_ref());
    }
}

/// A successful answer that updates the operation counters.
pub(super) trait CountedAnswer {
    /// The size of its largest record.
    fn record_bytes(&self) -> usize;
    /// Counts its details, and returns its outcome.
    fn count(&self, operation: Operation, counts: &OperationCounts) -> Outcome;
}

impl CountedAnswer for ReadAnswer {
    fn record_bytes(&self) -> usize {
        size_hint(&self.state)
    }

    fn count(&self, operation: Operation, counts: &OperationCounts) -> Outcome {
        let siblings = self.state.value_count();
        counts.showed(siblings);
        if self.acks.hinted > 0 {
            counts.hinted(operation);
        }
        if siblings > 0 {
            Outcome::Done
        } else {
            Outcome::NotFound
        }
    }
}

impl CountedAnswer for WriteAnswer {
    fn record_bytes(&self) -> usize {
        self.state.len()
    }

    fn count(&self, operation: Operation, counts: &OperationCounts) -> Outcome {
        if self.acks.hinted > 0 {
            counts.hinted(operation);
        }
        Outcome::Done
    }
}

impl CountedAnswer for ListAnswer {
    fn record_bytes(&self) -> usize {
        let largest = self.keys.iter().map(|listed| listed.bytes).max();
        largest.and_then(|bytes| bytes.try_into().ok()).unwrap_or(0)
    }

    fn count(&self, _: Operation, _: &OperationCounts) -> Outcome {
        Outcome::Done
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        self.0.now.fetch_sub(1, Ordering::Relaxed);
    }
}
