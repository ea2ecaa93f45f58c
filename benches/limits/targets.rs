//! Every system in turn, several times over, and each target beside what was measured. A ratio is taken
//! within a repeat. A target is missed if both quartiles of the repeats miss it. Equal programs would
//! fail that test in one run of five, so a release is faster only if it wins every repeat by a margin.

use std::fmt::Write;
use std::path::Path;

use super::cells::{Cell, GET, GET_ALONE, Load, PUT, PUT_ALONE, PUT_PLAIN, PUT_SLOWLY, Plan, cell};
use super::others::Other;
use super::process::{Processes, largest_rss};
use super::spread::Spread;
use super::{MISSED, Outcome};
use super::{join, systems};

const OURS: &str = "quorate";
const RELEASE: &str = "quorate, release";
const BARE: &str = "bare coordinator";
const ECHO: &str = "echo";
/// The margin for the ratio of two programs.
const NOISE: f64 = 0.05;

/// The cells of one system under one load.
struct Row {
    system: &'static str,
    load: Load,
    cells: Vec<Cell>,
}

type Figure = (&'static str, fn(&Cell) -> f64);

const RATE: Figure = ("ops/s", |c| c.per_second);
const CPU: Figure = ("CPU", |c| c.cpu_per_1000);
const MEDIAN: Figure = ("p50", |c| c.p50_ms);
const DISK: Figure = ("KB written to the disk", |c| c.disk_kb);

#[derive(Clone, Copy)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// A figure of the cluster under a load, divided by that of another system if one is named.
const TARGETS: [(Load, Figure, Option<&str>, Bound); 8] = [
    (PUT_PLAIN, RATE, Some(BARE), Bound::AtLeast(0.6)),
    (PUT, RATE, Some(BARE), Bound::AtLeast(0.7)),
    (PUT, CPU, Some(BARE), Bound::AtMost(1.8)),
    (PUT_ALONE, MEDIAN, Some(BARE), Bound::AtMost(1.1)),
    (GET, RATE, Some(ECHO), Bound::AtLeast(0.45)),
    (PUT_SLOWLY, DISK, None, Bound::AtMost(15.0)),
    (PUT, RATE, Some(RELEASE), Bound::AtLeast(1.0)),
    (GET, RATE, Some(RELEASE), Bound::AtLeast(1.0)),
];

/// Starts the systems, measures, and leaves ending them to the caller. The report is Markdown.
pub(crate) fn measure(plan: &Plan, dir: &Path, processes: &Processes) -> Outcome<String> {
    let cluster = |name, program| systems::cluster(processes, &dir.join(name), program, 3, &[]);
    let ours = cluster("new", &plan.quorate)?;
    let (nodes, loads) = (
        ours.ids.clone(),
        [PUT, PUT_PLAIN, GET, PUT_ALONE, GET_ALONE, PUT_SLOWLY],
    );
    let mut systems = vec![
        (ECHO, systems::echo(processes)?, None, vec![GET]),
        (
            BARE,
            systems::bare(processes, dir)?,
            None,
            vec![PUT, PUT_PLAIN, PUT_ALONE, PUT_SLOWLY],
        ),
        (OURS, ours, None, loads.to_vec()),
    ];
    if let Some(release) = &plan.release {
        systems.push((
            RELEASE,
            cluster("old", release)?,
            None,
            vec![PUT, PUT_PLAIN, GET],
        ));
    }
    let mut out = String::new();
    for (name, other) in [("etcd", Other::Etcd), ("Redis", Other::Redis)] {
        match other.start(processes, dir)? {
            Some(system) => systems.push((name, system, Some(other), vec![PUT, GET])),
            None => writeln!(out, "{name} is not installed, and is left out.")?,
        }
    }
    let mut rows: Vec<Row> = Vec::new();
    for load in (0..plan.repeats).flat_map(|_| loads) {
        for (name, system, other, _) in systems.iter().filter(|(.., own)| own.contains(&load)) {
            let cell = match other {
                None => cell(plan, system, load)?,
                Some(other) => other.cell(plan, system, load)?,
            };
            match rows
                .iter_mut()
                .find(|row| (row.system, row.load) == (name, load))
            {
                Some(row) => row.cells.push(cell),
                None => rows.push(Row {
                    system: name,
                    load,
                    cells: vec![cell],
                }),
            }
        }
    }
    figures(&rows, &mut out)?;
    writeln!(
        out,
        "\nThe largest node takes {:.0} MiB.\n",
        largest_rss(&nodes)?
    )?;
    verdicts(&rows, &mut out)?;
    processes.kill_all();
    Ok(out + &join::verdict(plan, &dir.join("join"), processes))
}

fn figures(rows: &[Row], out: &mut String) -> std::fmt::Result {
    out.push_str(
        "| system | load | ops/s | p50 ms | p99 ms | CPU-s/1000 | disk KB | failed | stolen % |\n\
         |---|---|---|---|---|---|---|---|---|\n",
    );
    for Row {
        system,
        load,
        cells,
    } in rows
    {
        let of = |figure: fn(&Cell) -> f64| Spread::of(cells.iter().map(figure).collect());
        let row = [
            of(|c| c.per_second).shown(0),
            of(|c| c.p50_ms).shown(2),
            of(|c| c.p99_ms).shown(2),
            of(|c| c.cpu_per_1000).shown(4),
            of(|c| c.disk_kb).shown(1),
            of(|c| c.failed).shown(0),
            of(|c| c.stolen).shown(0),
        ];
        writeln!(out, "| {system} | {} | {} |", load.name, row.join(" | "))?;
    }
    Ok(())
}

fn verdicts(rows: &[Row], out: &mut String) -> std::fmt::Result {
    out.push_str(
        "| load | figure | relative to | measured | target | |\n|---|---|---|---|---|---|\n",
    );
    for (load, (name, figure), base, bound) in TARGETS {
        let of = |system| {
            let own = rows
                .iter()
                .filter(move |row| (row.system, row.load) == (system, load));
            own.flat_map(|row| &row.cells).map(figure)
        };
        let spread = Spread::of(match base {
            None => of(OURS).collect(),
            Some(base) => of(OURS).zip(of(base)).map(|(a, b)| a / b).collect(),
        });
        let (low, high) = match base {
            Some(RELEASE) => (spread.least - NOISE, spread.most + NOISE),
            _ => spread.quartiles,
        };
        let (target, is_met, was_met) = match bound {
            Bound::AtLeast(n) => (format!("≥ {n}"), spread.median >= n, high >= n),
            Bound::AtMost(n) => (format!("≤ {n}"), spread.median <= n, low <= n),
        };
        let verdict = match (is_met, was_met) {
            _ if spread.median.is_nan() => "not measured",
            (true, _) => "met",
            (false, true) => "within the noise",
            (false, false) => MISSED,
        };
        let row = [
            load.name,
            name,
            base.unwrap_or(""),
            &spread.shown(2),
            &target,
            verdict,
        ];
        writeln!(out, "| {} |", row.join(" | "))?;
    }
    Ok(())
}
