//! What an undo shows before it changes anything.

use std::io::{self, Write};

use super::{UndoPlan, UndoScope, UndoStep};
use crate::cli::pages::shown;
use crate::terminal::{printable, table};
use crate::text::counted;

impl UndoPlan {
    /// The confirmation prompt that is shown before the plan is carried out.
    pub(in crate::cli::undo) fn question(&self) -> String {
        let deleted = self.count_of(UndoStep::deletes);
        let keys = |count| counted(count, "key");
        match (self.count() - deleted, deleted) {
            (put, 0) => format!("Put {} back?", keys(put)),
            (0, _) => format!("Put no key back, and delete {}?", keys(deleted)),
            (put, _) => format!("Put {} back, and delete {}?", keys(put), keys(deleted)),
        }
    }

    pub(in crate::cli::undo) fn show(
        &self,
        scope: UndoScope,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let mut rows = Vec::new();
        for (step, (count, first)) in &self.steps {
            let (verb, which) = step.words();
            let mut names: Vec<String> = first.iter().map(shown).collect();
            names.extend((*count > first.len()).then(|| "…".to_owned()));
            rows.push(vec![
                verb.to_owned(),
                count.to_string(),
                format!("{which}: {}", names.join(", ")),
            ]);
        }
        for (count, which) in [(self.equal, "unchanged"), (self.expired, "expired")] {
            rows.extend(
                (count > 0).then(|| vec!["leave".to_owned(), count.to_string(), which.to_owned()]),
            );
        }
        table(out, &rows)?;
        if self.steps.contains_key(&UndoStep::KeepStrong) {
            writeln!(
                out,
                "Strong keys are skipped, since their ids would repeat. To put them back too, add --with-strong."
            )?;
        }
        if self.steps.contains_key(&UndoStep::KeepHuge) {
            writeln!(
                out,
                "To put such a large key back, export it with --backup and --exact, and import that with --existing replace. If it was absent then, delete it."
            )?;
        }
        for (cache, keys) in &self.cached {
            let (cache, keys) = (printable(cache), counted(*keys, "key"));
            writeln!(
                out,
                "This puts {keys} into the cache \"{cache}\", which evicts keys when it is full. Its size and its use are in: quorate cache list"
            )?;
        }
        if let Some(keys) = self.with_queues {
            writeln!(
                out,
                "This changes {keys}. If they hold job queues, stop the workers first: finished jobs run again, and new ones are deleted."
            )?;
        }
        if self.steps.is_empty() {
            return writeln!(out, "nothing differs");
        } else if self.count() == 0 {
            return writeln!(out, "nothing to put back");
        }
        let later = [UndoStep::Replace, UndoStep::Delete, UndoStep::Expire];
        if scope == UndoScope::Known && self.count_of(|step| later.contains(&step)) > 0 {
            writeln!(
                out,
                "To keep the later writes, and only restore the keys that are gone, add --only-missing."
            )?;
        }
        writeln!(
            out,
            "Counters that issue ids, sessions that were ended, and the copies in other sites go back too."
        )
    }
}
