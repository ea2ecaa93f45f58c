//! Measures the cost of faults: service while a node is dead, paused or slow, the time until
//! replicas converge, and service during membership changes. `make faults` runs it. It fails if a
//! bound of the promises P8, P9 or P10 is missed.

#![allow(
    clippy::disallowed_methods,
    reason = "other processes live in real time"
)]
#![allow(
    clippy::indexing_slicing,
    reason = "JSON is indexed by name, and what is not there is null"
)]

mod availability;
mod convergence;
mod increments;
mod load;
mod membership;
#[path = "../stolen.rs"]
mod stolen;
mod testbed;
mod witness;

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;

/// Any error ends the run and is printed.
type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Outcome<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let kept = match words[..] {
        ["availability"] => availability::measure()?,
        ["convergence"] => convergence::measure()?,
        ["increments"] => increments::measure()?,
        ["membership"] => membership::measure()?,
        [] => [
            convergence::measure()?,
            availability::measure()?,
            increments::measure()?,
            membership::measure()?,
        ]
        .iter()
        .all(|kept| *kept),
        _ => return Err("usage: faults [availability|convergence|increments|membership]".into()),
    };
    if kept {
        Ok(())
    } else {
        Err("a bound was missed".into())
    }
}

/// Prints a line of the report, and flushes it.
fn tell(line: &str) -> Outcome<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

/// `target/release/faults` finds `target/release/quorate`.
fn quorate() -> Outcome<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("quorate"))
}

/// `quorate bench`, ready to run.
fn bench(endpoints: &[String], flags: &str) -> Outcome<Command> {
    let mut bench = Command::new(quorate()?);
    bench
        .args(["bench", "-o", "json", "--endpoints", &endpoints.join(",")])
        .args(flags.split_whitespace())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    Ok(bench)
}

/// Runs the benchmark, and returns its report.
fn run(mut bench: Command) -> Outcome<Value> {
    let output = bench.output()?;
    if !output.status.success() {
        return Err(format!("a benchmark failed: {bench:?}").into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}
