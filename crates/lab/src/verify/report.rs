//! The report of a run, as text or JSON.

use std::io::{self, Write};

use quorate_check::check::{
    CheckReport, MajorityService, QueueTally, RunCounts, StrongTally, Verdict,
};
use quorate_check::history::{History, SkippedCheck};
use quorate_core::text::counted;
use serde::Serialize;

/// The most violations in the text report. JSON has all.
const SHOWN: usize = 20;

/// The report and the parameters of its run.
#[derive(Serialize)]
struct JsonReport<'a> {
    #[serde(flatten)]
    report: &'a CheckReport,
    #[serde(skip_serializing_if = "Option::is_none")]
    seed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    repeat: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    convergence_seconds: Option<f64>,
    #[serde(skip_serializing_if = "<[SkippedCheck]>::is_empty")]
    checks_skipped: &'a [SkippedCheck],
}

/// The report as one JSON object.
pub(super) fn json(report: &CheckReport, history: &History) -> Result<Vec<u8>, serde_json::Error> {
    let run = history.run.as_ref();
    serde_json::to_vec(&JsonReport {
        report,
        seed: run.map(|run| run.seed),
        repeat: run.map(|run| run.command.as_str()),
        convergence_seconds: convergence_seconds(history),
        checks_skipped: &history.skipped,
    })
}

/// How many seconds it took until all owners were equal; `None` if they never were.
#[expect(
    clippy::cast_precision_loss,
    reason = "milliseconds of minutes are far below 2^52"
)]
fn convergence_seconds(history: &History) -> Option<f64> {
    let convergence = history.convergence.as_ref()?;
    let equal = convergence.differing.is_empty();
    equal.then(|| (convergence.after / 1000) as f64 / 1000.0)
}

/// Prints the report as text.
pub(super) fn text(out: &mut dyn Write, report: &CheckReport, history: &History) -> io::Result<()> {
    let n = &report.counts;
    if n.operations > 0 || n.strong.is_none() && n.queues.is_none() {
        operations(out, n)?;
    }
    if let Some(tally) = &n.strong {
        strong_requests(out, tally)?;
    }
    if let Some(tally) = &n.queues {
        queue_requests(out, tally)?;
    }
    for (keys, how) in [
        (n.ordered_keys, "compared with a single server"),
        (n.changed_keys, "changed with PATCH"),
        (n.mirrored_keys, "compared with watchers"),
    ] {
        if keys > 0 {
            writeln!(out, "{} {how}", counted(keys, "key"))?;
        }
    }
    if n.fallback_writes > 0 {
        let writes = counted(n.fallback_writes, "write");
        writeln!(out, "{writes} acknowledged by fallbacks alone")?;
    }
    if let Some(times) = n.clean_ups {
        writeln!(
            out,
            "{} of tombstones in all sites",
            counted(times, "clean-up")
        )?;
    }
    for SkippedCheck { check, why } in &history.skipped {
        writeln!(out, "skipped: {check}, since {why}")?;
    }
    if !n.faults.is_empty() {
        let each = n.faults.iter().map(|(fault, n)| format!("{n} × {fault}"));
        writeln!(out, "faults: {}", each.collect::<Vec<_>>().join(", "))?;
    }
    if let Some(seconds) = convergence_seconds(history) {
        writeln!(
            out,
            "all replicas equal {seconds:.1} s after the last fault"
        )?;
    }
    verdict(out, report, history)
}

fn operations(out: &mut dyn Write, n: &RunCounts) -> io::Result<()> {
    writeln!(
        out,
        "{} operations on {}: {} succeeded, {} failed, {} unknown; {} of {} during faults \
         have a known result\n{} acknowledged writes, {} strict reads, {} final reads",
        n.operations,
        counted(n.keys, "key"),
        n.ok,
        n.fail,
        n.info,
        n.determinate_in_faults,
        n.in_faults,
        n.acked_writes,
        n.strict_reads,
        n.final_reads
    )
}

fn strong_requests(out: &mut dyn Write, n: &StrongTally) -> io::Result<()> {
    writeln!(
        out,
        "{} requests on {}: {} failed, {} unknown\n{} answers checked for one order in {}, {} of \
         them acknowledged writes",
        n.requests,
        counted(n.keys, "key"),
        n.failed,
        n.unknown,
        n.ordered,
        counted(n.windows, "period"),
        n.acked_writes
    )?;
    service(out, &n.majority)?;
    let Some(n) = &n.transactions else {
        return Ok(());
    };
    writeln!(
        out,
        "{} requests on the accounts of {}: {} failed, {} unknown\n{} answers checked for one \
         order, {} of them transfers",
        n.requests,
        counted(n.banks, "bank"),
        n.failed,
        n.unknown,
        n.ordered,
        n.transfers
    )?;
    service(out, &n.majority)
}

fn queue_requests(out: &mut dyn Write, n: &QueueTally) -> io::Result<()> {
    writeln!(
        out,
        "{} requests on queues: {} failed, {} unknown\n{} pushed: {} claimed, {} popped again after a \
         failure, {} dropped by clients that gave up",
        n.requests,
        n.failed,
        n.unknown,
        counted(n.pushed, "element"),
        n.claimed,
        n.returned,
        n.dropped
    )?;
    service(out, &n.majority)
}

fn service(out: &mut dyn Write, served: &MajorityService) -> io::Result<()> {
    writeln!(
        out,
        "at nodes with a majority: {} in {} requests; {} during faults, with a p99 of {} ms and a \
         maximum of {} ms",
        counted(served.errors, "error"),
        served.requests,
        served.in_faults,
        served.p99_ms,
        served.max_ms
    )
}

/// Prints the violations and the verdict.
fn verdict(out: &mut dyn Write, report: &CheckReport, history: &History) -> io::Result<()> {
    let violations = report.violations.len();
    for violation in report.violations.iter().take(SHOWN) {
        writeln!(out, "\n{violation}")?;
    }
    if violations > SHOWN {
        writeln!(out, "\n… and {} more", violations - SHOWN)?;
    }
    for reason in &report.void {
        writeln!(out, "\nVOID: {reason}")?;
    }
    match report.verdict {
        Verdict::Ok => return writeln!(out, "\nOK: no guarantee was violated"),
        Verdict::Violated => writeln!(out, "\nVIOLATED: {violations} violation(s)")?,
        Verdict::Void => writeln!(out, "\nVOID: the run is inconclusive")?,
    }
    match &history.run {
        Some(run) => writeln!(out, "Again: {}", run.command),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use quorate_check::check::check;
    use quorate_check::history::Rest;

    use super::*;

    fn history(finals: &str) -> History {
        let mut history = History::default();
        let head = r#""session":1,"endpoint":"n1","key":"k","answer":"200","result":"ok","#;
        let lines = [
            r#"{"line":"run","seed":9,"command":"quorate verify --seed 9"}"#.to_owned(),
            format!(
                r#"{{"line":"op",{head}"id":0,"phase":"calm","op":"PUT","value":"a","invoked":1,"completed":2}}"#
            ),
            format!(
                r#"{{"line":"op",{head}"id":1,"phase":"final1","op":"GET","values":{finals},"invoked":3,"completed":4}}"#
            ),
            format!(
                r#"{{"line":"op",{head}"id":2,"phase":"final2","op":"GET","values":{finals},"invoked":5,"completed":6}}"#
            ),
            r#"{"line":"convergence","after":1500000,"differing":[]}"#.to_owned(),
        ];
        for (n, line) in lines.iter().enumerate() {
            history.add_text(n, line).unwrap();
        }
        history
    }

    fn printed(history: &History) -> String {
        let mut out = Vec::new();
        text(&mut out, &check(history).unwrap(), history).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_failing_run_says_how_to_repeat_it_and_a_good_one_does_not() {
        let rows: [(&str, &[&str]); 2] = [
            (
                "[\"a\"]",
                &["equal 1.5 s after", "\nOK: no guarantee was violated\n"],
            ),
            (
                "[]",
                &[
                    "\nLOST (P1, P2)",
                    "\nVIOLATED: 1 violation(s)\nAgain: quorate verify --seed 9\n",
                ],
            ),
        ];
        for (finals, parts) in rows {
            let text = printed(&history(finals));
            for part in parts {
                assert!(text.contains(part), "{part:?} is not in: {text}");
            }
            assert_eq!(
                text.contains("Again:"),
                parts.len() == 2 && finals == "[]",
                "{text}"
            );
        }
    }

    #[test]
    fn a_change_of_members_that_does_not_end_breaks_a_promise() {
        let mut history = history("[\"a\"]");
        let rest = r#"{"line":"rest","after":60000000,"restless":["leave n2: 7 partitions are moving in epoch 3"]}"#;
        history.add_text(9, rest).unwrap();
        let text = printed(&history);
        let stuck = "\nSTUCK (P9): the cluster did not settle after the last fault: leave n2: 7 \
                     partitions are moving in epoch 3\n";
        assert!(text.contains(stuck), "{text}");
        assert!(text.contains("\nVIOLATED: 1 violation(s)\n"), "{text}");
        history.rest = Some(Rest::default());
        assert!(printed(&history).contains("\nOK: "));
    }

    #[test]
    fn a_witness_key_that_was_not_checked_or_has_returned_is_reported() {
        let reset =
            r#"{"line":"site","event":"reset","site":"us","from":7,"until":8,"restored":true}"#;
        let skipped =
            r#"{"line":"skipped","check":"the witness key of a rejoin","why":"it failed"}"#;
        let returned = r#"{"line":"site","event":"returned","site":"us","key":"w"}"#;
        let named = "\nskipped: the witness key of a rejoin, since it failed\n";
        let rows: [(&[&str], [&str; 2]); 3] = [
            (&[reset, skipped], [named, "\nVOID: no rejoin was checked"]),
            (&[reset, skipped, reset], [named, "\nOK: "]),
            (
                &[reset, returned],
                ["\nRESURRECTED (P7), key w: ", "\nVIOLATED: 1 "],
            ),
        ];
        for (lines, parts) in rows {
            let mut history = history("[\"a\"]");
            for line in lines
                .iter()
                .chain(&[r#"{"line":"site","event":"clean_up","at":1}"#])
            {
                history.add_text(9, line).unwrap();
            }
            let text = printed(&history);
            assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        }
    }

    #[test]
    fn programs_get_everything_in_one_object() {
        let history = history("[]");
        let bytes = json(&check(&history).unwrap(), &history).unwrap();
        let object: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
        assert_eq!(object["verdict"], "violated");
        assert_eq!(object["violations"][0]["kind"], "LOST");
        assert_eq!(object["violations"][0]["value"], "a");
        assert_eq!(object["seed"], 9);
        assert_eq!(object["counts"]["acked_writes"], 1);
        assert_eq!(object["convergence_seconds"], 1.5);
    }
}
