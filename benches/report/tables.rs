//! The figures of the reports, as Markdown tables whose columns line up.

use std::time::Duration;

use super::load::{ClientLoad, Measurement};
use super::place::Delays;
use super::stores::StoreKind;

/// Stands for a latency if no request was answered in the counted time.
const NO_ANSWER: &str = "no answer";

/// One load, and the results of each store that offers its operation.
pub(crate) struct Comparison {
    pub(crate) load: ClientLoad,
    pub(crate) results: Vec<(String, Measurement)>,
}

impl Comparison {
    fn place(&self, kind: StoreKind) -> Option<usize> {
        self.results.iter().position(|it| it.0 == kind.name())
    }

    /// The rate of the store at the place `ours`, divided by that at `theirs`. It is empty for the same store.
    fn relative(&self, ours: Option<usize>, theirs: usize) -> String {
        let ours = ours.filter(|ours| *ours != theirs);
        let both = ours
            .and_then(|ours| self.results.get(ours))
            .zip(self.results.get(theirs));
        both.map_or_else(String::new, |((_, ours), (_, theirs))| {
            ratio(&ours.rates, &theirs.rates)
        })
    }
}

pub(crate) fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// Sorts the times. The result is zero if there are none.
pub(crate) fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    times.sort_unstable();
    let time = times.get(times.len() * percent / 100);
    time.copied().unwrap_or_default()
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
fn per_item<T>(total: f64, items: &[T]) -> f64 {
    total / items.len() as f64
}

fn mean_ms(result: &Measurement) -> f64 {
    per_item(ms(result.latencies.iter().sum()), &result.latencies)
}

/// The ratio of two rates within each round: the median, the minimum and the maximum.
fn ratio(ours: &[f64], theirs: &[f64]) -> String {
    let mut ratios: Vec<f64> = ours.iter().zip(theirs).map(|(a, b)| a / b).collect();
    ratios.sort_by(f64::total_cmp);
    let at = |index: usize| ratios.get(index).copied().unwrap_or(f64::NAN);
    let last = ratios.len().saturating_sub(1);
    let median = at(last / 2).midpoint(at(last.div_ceil(2)));
    if last == 0 {
        return format!("{median:.2}");
    }
    format!("{median:.2} ({:.2}–{:.2})", at(0), at(last))
}

/// Throughput and latency, with a row for each load and store.
pub(crate) fn stores(comparisons: &[Comparison]) -> String {
    let head =
        "operation|clients|store|ops/s|p50 ms|p99 ms|CPU µs|Quorate ÷ store|ordinary ÷ store";
    let mut rows = vec![head.split('|').map(str::to_owned).collect()];
    for comparison in comparisons {
        let Comparison { load, results } = comparison;
        for (store, (name, result)) in results.iter().enumerate() {
            let mut latencies = result.latencies.clone();
            let mut latency = |percent| match &mut latencies[..] {
                [] => NO_ANSWER.to_owned(),
                times => format!("{:.2}", ms(percentile(times, percent))),
            };
            rows.push(vec![
                load.op.name().to_owned(),
                load.clients.to_string(),
                name.clone(),
                format!("{:.0}", per_item(result.rates.iter().sum(), &result.rates)),
                latency(50),
                latency(99),
                format!("{:.0}", 1000.0 * ms(result.cpu) / result.operations),
                comparison.relative(comparison.place(StoreKind::Quorate), store),
                comparison.relative(comparison.place(StoreKind::Ordinary), store),
            ]);
        }
    }
    markdown(&rows)
}

/// Mean latencies, with a row for each operation and store, and a column for each number of clients.
pub(crate) fn waits(comparisons: &[Comparison], clients: &[usize], delays: Delays) -> String {
    let mut head = ["operation", "store", "limit ms"]
        .map(str::to_owned)
        .to_vec();
    let column = |count: &usize| format!("{count} client{}", if *count == 1 { "" } else { "s" });
    head.extend(clients.iter().map(column));
    let mut rows = vec![head];
    for columns in comparisons.chunks(clients.len()) {
        let Some(first) = columns.first() else {
            continue;
        };
        let op = first.load.op;
        let limit = ms(delays.round_trip + delays.sync * u32::from(op.is_write()));
        let means = |store: usize| {
            let results = columns.iter().filter_map(move |it| it.results.get(store));
            results.map(|(_, result)| mean_ms(result))
        };
        let shown = |mean: f64| match mean / limit {
            multiple if multiple.is_finite() => format!("{mean:.1} ms ({multiple:.2})"),
            _ if mean.is_nan() => NO_ANSWER.to_owned(),
            _ => format!("{mean:.1} ms"),
        };
        for (store, (name, _)) in first.results.iter().enumerate() {
            let start = [op.name().to_owned(), name.clone(), limit.to_string()];
            rows.push(start.into_iter().chain(means(store).map(shown)).collect());
            for (label, ours) in [
                ("Quorate", Some(0)),
                ("ordinary", first.place(StoreKind::Ordinary)),
            ] {
                let Some(ours) = ours.filter(|ours| *ours < store) else {
                    continue;
                };
                let start = [op.name(), &format!("{label} ÷ {name}"), ""].map(str::to_owned);
                let ratios = means(ours).zip(means(store));
                let ratios = ratios.map(|(ours, theirs)| format!("{:.2}", ours / theirs));
                rows.push(start.into_iter().chain(ratios).collect());
            }
        }
    }
    markdown(&rows)
}

/// Formats the rows as a Markdown table. The first row is the header.
pub(crate) fn markdown(rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let line = |row: &Vec<String>| {
        let pad = |(column, cell)| format!("{cell:0$}", width(column));
        let cells: Vec<String> = row.iter().enumerate().map(pad).collect();
        format!("| {} |\n", cells.join(" | "))
    };
    let Some((head, body)) = rows.split_first() else {
        return String::new();
    };
    let rule = (0..head.len()).map(|at| "-".repeat(width(at))).collect();
    [head, &rule].into_iter().chain(body).map(line).collect()
}
