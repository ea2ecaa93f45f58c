//! The answer to an import.

use crate::actors::requests::request::Applied;
use crate::http::api_error::ApiError;
use crate::wire::export::{FailedLine, ImportReport, Imported, SEVERAL_VALUES};

/// Counts the outcomes of the numbered lines.
pub(super) fn report(
    mut outcomes: Vec<(usize, Result<Imported, ApiError>)>,
    has_conflict: bool,
) -> ImportReport {
    outcomes.sort_by_key(|(number, _)| *number);
    let mut report = ImportReport {
        hint: has_conflict.then(|| SEVERAL_VALUES.to_owned()),
        ..ImportReport::default()
    };
    for (line, outcome) in outcomes {
        match outcome {
            Ok(imported) => {
                report.count(imported);
                (report.kept_lines).extend((imported == Imported::Kept).then_some(line));
            }
            Err(error) => report.failed.push(FailedLine {
                line,
                code: error.code().as_str().to_owned(),
                message: error.to_string(),
                not_applied: error.applied == Applied::No,
            }),
        }
    }
    report
}
