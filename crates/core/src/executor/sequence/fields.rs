//! Gives the composite commands their key. Of a large record they load only the rows that they name.

use bytes::Bytes;

use super::Sequence;
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::record::{ItemSlot, RankQuery, RankSpan, Ranked, ValueType, latest_content};
use crate::executor::content::holds;
use crate::executor::working_set::WorkingSet;
use crate::executor::{OpenKey, OrderedKey, Outcome, SteppedKey, count, run_composite};

impl OrderedKey for Sequence<'_, '_, '_> {
    fn time(&self) -> u64 {
        self.bounds.now.max(self.bounds.written)
    }

    fn expires(&self) -> bool {
        self.executor.expiry().is_some_and(|it| it < u64::MAX)
    }

    fn at_once(&self) -> Option<usize> {
        self.working.as_ref()?.at_once()
    }

    fn query(&mut self, of: ValueType, query: &RankQuery) -> Outcome<Ranked> {
        self.rank(of, query)
    }

    fn contents(&mut self, of: ValueType, names: &[Bytes]) -> Outcome<Vec<Option<Bytes>>> {
        match self.working.as_mut().and_then(|it| it.excerpt(names)) {
            Some(excerpt) => self.executor.state = excerpt,
            None => self.join()?,
        }
        let shown = self.executor.state.at(self.bounds.now);
        holds(&shown, Some(of))?;
        let is_hidden = self.executor.hides_values(of);
        let content = |name: &Bytes| {
            let name = name.clone();
            let items = shown.entries.in_slot(&ItemSlot { of, name });
            latest_content(items).filter(|_| !is_hidden).cloned()
        };
        Ok(names.iter().map(content).collect())
    }

    fn write(&mut self, command: &KeyCommand) -> Outcome<()> {
        self.step(command).map(drop)
    }
}

impl SteppedKey for Sequence<'_, '_, '_> {
    fn step(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        run_composite(self, command).unwrap_or_else(|| self.run_named(command))
    }

    /// A huge set that loses all its members is deleted.
    fn remove_span(&mut self, span: &RankSpan) -> Outcome<Returned> {
        let query = RankQuery::all(span.clone());
        let counting = RankQuery {
            take: 0,
            ..query.clone()
        };
        let huge = self.working.as_ref().filter(|it| it.at_once().is_some());
        if let Some(all) = huge.map(WorkingSet::count)
            && self.rank(ValueType::SortedSet, &counting)?.count == all
        {
            return (self.step(&KeyCommand::Delete)).map(|_| Returned::Number(count(all)));
        }
        self.remove_ranked(&query).map(|(_, count)| count)
    }
}
