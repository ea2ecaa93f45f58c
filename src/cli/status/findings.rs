//! Prints a verdict.

use std::io::{self, Write};
use std::iter::once;
use std::time::Duration;

use crate::clock::Stamp;
use crate::text::{printable, span};
use crate::wire::findings::{ClusterVerdict, Finding, Severity};

/// Prints the headline and the findings. `flags` follow each command, so that it reaches the same cluster.
pub(in crate::cli) fn print(
    verdict: &ClusterVerdict,
    flags: &str,
    out: &mut dyn Write,
) -> io::Result<()> {
    writeln!(out, "{}", printable(&verdict.headline))?;
    for finding in &verdict.findings {
        writeln!(out, "- {}", printable(&finding.text()))?;
        let notice = if finding.severity == Severity::Problem {
            ""
        } else {
            "a notice, "
        };
        writeln!(out, "  {notice}{}", since(finding))?;
        writeln!(out, "  run: {}{flags}", printable(&finding.command))?;
        for consequence in &finding.consequences {
            writeln!(out, "  - as a result, {}", printable(&consequence.text()))?;
        }
    }
    let mut overviews = verdict.sites.iter().chain(&verdict.strong);
    overviews.try_for_each(|line| writeln!(out, "- {}", printable(line)))
}

/// The headline, and one line for each finding.
pub(super) fn summary(verdict: &ClusterVerdict) -> Vec<String> {
    let lines = verdict
        .all_findings()
        .map(Finding::text)
        .chain(verdict.sites.clone())
        .chain(verdict.strong.clone());
    let lines = once(verdict.headline.clone()).chain(lines.map(|line| format!("- {line}")));
    lines.map(|line| printable(&line)).collect()
}

fn since(finding: &Finding) -> String {
    let ago = |ms: u64| match ms {
        0..2000 => "just now".to_owned(),
        _ => format!("{} ago", span(Duration::from_millis(ms))),
    };
    let start = match finding.since_ms.zip(finding.age_ms) {
        Some((time, age)) => {
            let second = Stamp(time - time % 1000).to_string().replace(".000", "");
            format!("since {second} ({})", ago(age))
        }
        None => "since an unknown time".to_owned(),
    };
    match finding.ended_ms_ago {
        Some(end) => format!("{start}, last seen {}", ago(end)),
        None => start,
    }
}
