//! A copy of a whole record, on which commands run before their effects go to its deciding owner.

use std::mem::take;

use super::{ExecutorHooks, MANY_COMMANDS, Sequence};
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::{LONG_REQUEST_STEPS, Ranking, State, TimeAndLimits, ValueType};
use crate::dynamo::version::{RequestId, WriterId};
use crate::executor::CommandExecutor;
use crate::executor::working_set::WorkingSet;
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX};
use crate::wire::split::SplitState;

/// No node has this one, and the state is discarded.
const WRITER: WriterId = WriterId {
    incarnation: Incarnation(0),
    ordinal: u64::MAX,
};

/// A copy of a whole record on which commands run. The copy keeps its rows and its sorted order between commands, so a
/// command on few entries costs the same at any record size.
#[derive(Debug)]
pub struct RecordCopy {
    /// Only an excerpt while the record is split.
    state: State,
    split: Option<Box<SplitState>>,
    ranking: Option<(ValueType, Ranking)>,
    bounds: TimeAndLimits,
    request: RequestId,
}

impl RecordCopy {
    /// All its commands run at this time of the cluster.
    pub fn new(state: State, now: u64) -> Self {
        let bounds = TimeAndLimits {
            now,
            written: now,
            entries: ENTRIES_MAX,
            entry_bytes: ENTRIES_BYTES,
            ..TimeAndLimits::NONE
        };
        Self {
            bounds: bounds.after(&state),
            state,
            split: None,
            ranking: None,
            request: RequestId::default(),
        }
    }

    /// Whether a command would look at many of its entries.
    pub fn is_slow(&self, command: &KeyCommand) -> bool {
        let Some(split) = &self.split else {
            return self.state.entries.items.len() > LONG_REQUEST_STEPS;
        };
        let draws = matches!(command, KeyCommand::Pop(..) | KeyCommand::ReadSample(_));
        split.totals.count() > LONG_REQUEST_STEPS
            && (draws || command.may_rank() || command.entries(self.bounds.now).is_none())
    }

    /// Runs commands after the earlier ones. `rule` is that of [`CommandExecutor`]. If they decline their write,
    /// the copy keeps what they have done until then.
    pub fn run(
        &mut self,
        commands: &[KeyCommand],
        rule: &dyn Fn(Option<u64>) -> Option<u64>,
        around: &mut ExecutorHooks<'_>,
    ) -> Vec<Returned> {
        let mut executor = CommandExecutor {
            state: take(&mut self.state),
            own_writer: Some(WRITER),
            new_writer: &mut || WRITER,
            bounds: self.bounds,
            rule,
            request: self.request,
        };
        let working = self.split.take().map(|it| WorkingSet::new(*it, None));
        let mut sequence = Sequence::new(self.bounds, &mut executor, around, working);
        // Split from the start, as in the store, it draws the same entries.
        (sequence.ranking, sequence.length) = (self.ranking.take(), MANY_COMMANDS);
        let results = sequence.all(commands);
        self.split = sequence.working.map(|it| it.into_record().into());
        self.ranking = sequence.ranking;
        (self.state, self.request) = (executor.state, executor.request);
        results.unwrap_or_else(|why| vec![Returned::Refused(why); commands.len()])
    }
}
