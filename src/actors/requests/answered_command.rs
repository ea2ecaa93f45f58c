//! Counts and samples what Redis commands have done on the shard, as the admission does for all other requests.
//!
//! This runs for every key of every command. It allocates only for one that is sampled.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::in_flight::InFlight;
use super::request::{Failure, Options};
use super::sample::{ONE_IN, SampledRequest};
use crate::metrics::operations::{Operation, Outcome};
use crate::shard::ShardKeyName;

/// What a command has done with each of its keys.
pub struct AnsweredCommand<'a> {
    pub operation: Operation,
    pub database: u8,
    /// Whether it is a command on lists or streams.
    pub is_on_queue: bool,
    /// Whether a read has found something. A write always has.
    pub answer: Result<bool, Failure>,
    pub began: Instant,
    /// `None` for a command that may block, whose time says nothing about the node.
    pub took: Option<Duration>,
    pub options: &'a Options,
}

/// Where a key stands among those that the commands of a batch name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyPlace {
    FirstOfBatch,
    FirstOfCommand,
    Further,
}

impl AnsweredCommand<'_> {
    pub(super) fn name_of(&self, key: &Bytes) -> ShardKeyName {
        ShardKeyName {
            database: self.database,
            key: key.clone(),
        }
    }

    /// A command is one operation. Those of a batch share their time, so only the first may be listed among the slowest.
    pub(super) fn note(&self, key: &Bytes, place: KeyPlace, in_flight: &InFlight) {
        let (counts, sample) = (in_flight.counts(), in_flight.sample());
        let outcome = match &self.answer {
            Ok(true) => Outcome::Done,
            Ok(false) => Outcome::NotFound,
            Err(failure) => failure.into(),
        };
        let request = || {
            let record = self.name_of(key).record();
            let mut request = SampledRequest::new(self.operation, &record, self.options);
            request.began = self.began;
            request
        };
        if !key.is_empty() && fastrand::u64(..).is_multiple_of(ONE_IN) {
            let request = request();
            sample.count(&request);
            if self.is_on_queue {
                sample.note_queue(&request.key, ONE_IN);
            }
        }
        if place == KeyPlace::Further {
            return;
        }
        counts.ended(self.operation, outcome);
        if let Some(took) = self.took {
            counts.took(self.operation, took);
            if place == KeyPlace::FirstOfBatch && sample.is_slow(self.began + took, took) {
                sample.ended(&request(), outcome, took, None);
            }
        }
    }
}
