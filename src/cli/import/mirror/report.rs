//! Shows the progress of a move, and its result.

use std::cell::Cell;
use std::convert::Infallible;
use std::io::{self, Write};

use tokio::time::{Instant, sleep};

use super::{KeyMirror, MirrorStage, SHORT_PASS};
use crate::cli::failure::CliError;
use crate::terminal::Progress;
use crate::text::counted;

/// Shows the progress while a batch takes long because of a huge key.
pub(super) async fn show_parts(
    bytes: &Cell<usize>,
    progress: &mut Progress,
    stderr: &mut dyn Write,
) -> Infallible {
    loop {
        let before = bytes.get();
        sleep(SHORT_PASS).await;
        if bytes.get() > before {
            // The next line of the pass reports a closed stream.
            drop(progress.update(
                &format!("{} MiB of large keys compared or copied", bytes.get() >> 20),
                None,
                stderr,
            ));
        }
    }
}

impl KeyMirror<'_> {
    pub(super) fn show(
        &mut self,
        current_at: Option<Instant>,
        done: usize,
        all: usize,
    ) -> io::Result<()> {
        let (text, percent) = match current_at {
            None => (
                format!("{done} of {all} keys compared"),
                (done as u64 * 100).checked_div(all as u64),
            ),
            Some(at) => {
                let (lag, unequal) = (at.elapsed().as_secs_f64(), self.problems.len());
                (
                    format!(
                        "lag {lag:.1} s, {unequal} skipped or different, {}",
                        counted(self.writes, "write")
                    ),
                    None,
                )
            }
        };
        self.progress.update(&text, percent, self.stderr)
    }

    pub(super) fn report(&mut self, ended: Result<(), CliError>) -> Result<(), CliError> {
        let (source, target) = self.plan.direction.names();
        self.name_problems()?;
        let needs_advice = !matches!(ended, Ok(()) | Err(CliError::MoveUnsafe(_)));
        if needs_advice && self.stage.get() != MirrorStage::Checking {
            self.say(&format!(
                "the copy is incomplete, so do not switch; a new run needs --overwrite, which \
                 deletes the keys that {source} lacks"
            ))?;
        }
        ended?;
        self.say(&format!("{} to {target}", counted(self.writes, "write")))?;
        let mut keys = "all keys";
        if let Some(restriction) = self.restriction.take() {
            self.say(&restriction)?;
            keys = "those keys";
        }
        if let unequal @ 1.. = self.problems.len() {
            return Err(CliError::Move(format!(
                "{} skipped or different, as named above. All others are copied: switch only if the \
                 programs can do without these",
                counted(unequal, "key")
            )));
        }
        Ok(self.say(&if self.plan.follows {
            format!("{keys} are equal, and following has ended: it is safe to switch to {target}")
        } else {
            format!("{keys} are copied, except for changes during the export")
        })?)
    }

    pub(super) fn name_problems(&mut self) -> io::Result<()> {
        self.progress.end(self.stderr)?;
        self.problems
            .iter()
            .try_for_each(|(key, why)| self.stderr.write_all(format!("{key}: {why}\n").as_bytes()))
    }

    pub(super) fn say(&mut self, text: &str) -> io::Result<()> {
        self.progress.end(self.stderr)?;
        writeln!(self.stderr, "{text}")
    }
}
