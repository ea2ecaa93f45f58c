//! The state of a file of credentials, as the status, the metrics and `doctor` show it.

use std::path::Path;

use super::validity::Validity;
use crate::clock::stamp;

/// The content of a watched file.
pub trait Credential: Sized {
    /// What [`Self::after_failure`] means for the operator.
    const AFTER_FAILURE: &str = "the previous content stays in use";

    /// What replaces this content after its file has failed to reload. `None` keeps it.
    fn after_failure(&self, _file: &Path) -> Option<Self> {
        None
    }

    /// What is wrong with the content, although it is in use.
    fn problem(&self) -> Option<String> {
        self.validity()?.problem(stamp())
    }

    /// The parts of the content that are valid, but probably not what the operator meant.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// The period in which the content is valid, if it has one.
    fn validity(&self) -> Option<Validity> {
        None
    }
}

/// The state of one file.
#[derive(Debug)]
pub struct FileReport {
    /// The flag that names the file, without its dashes.
    pub setting: &'static str,
    /// Its path.
    pub file: String,
    /// Whether the last reload failed.
    pub reload_failed: bool,
    /// The validity of the certificate in use.
    pub validity: Option<Validity>,
    /// What an operator has to correct. Each text names the flag and the file.
    pub problems: Vec<String>,
    /// What may be a mistake, for the log and `doctor`. Each text names the flag and the file.
    pub warnings: Vec<String>,
}

impl FileReport {
    pub(super) fn of(
        flag: &'static str,
        file: String,
        content: &impl Credential,
        error: Option<String>,
    ) -> Self {
        let reload_failed = error.is_some();
        let named = |why: String| format!("{flag} {file}: {why}");
        let problem = content.problem().map(named);
        let warnings = content.warnings().into_iter().map(named).collect();
        Self {
            setting: flag.trim_start_matches('-'),
            file,
            reload_failed,
            validity: content.validity(),
            problems: error.into_iter().chain(problem).collect(),
            warnings,
        }
    }
}
