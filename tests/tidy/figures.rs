//! Checks that the README's figures are those of `docs/performance.md`, rounded.

use super::source::read;

const PERFORMANCE: &str = "docs/performance.md";
const PLACES: [&str; 2] = ["on loopback", "across zones"];

/// The cells of the first table row under this heading that begins with this text.
fn row<'a>(text: &'a str, heading: &str, start: &str) -> Vec<&'a str> {
    let lines = text.lines().skip_while(|line| *line != heading).skip(1);
    let mut section = lines.take_while(|line| !line.starts_with("## "));
    let found = section.find(|line| line.starts_with(&format!("| {start}")));
    assert!(found.is_some(), "{heading:?} has no row {start:?}");
    let cells = found.unwrap().trim_matches('|').split('|');
    cells.map(str::trim).collect()
}

/// The number at the start of a cell, such as `4 291 (3 603–6 081)` or `28 ms`.
fn number(cell: &str) -> f64 {
    let digits = cell.chars().filter(|letter| *letter != ' ');
    let digits = digits.take_while(|letter| letter.is_ascii_digit() || *letter == '.');
    digits.collect::<String>().parse().unwrap()
}

fn to_hundreds(cell: &str) -> f64 {
    (number(cell) / 100.0).round() * 100.0
}

fn to_two_digits(cell: &str) -> f64 {
    format!("{:.1e}", number(cell)).parse().unwrap()
}

/// The cells of a load in the table of `make bench`.
fn measured<'a>(page: &'a str, load: &str) -> [&'a str; 8] {
    row(page, "## Reads and writes", load).try_into().unwrap()
}

#[test]
fn the_table_of_the_readme_has_the_measured_figures() {
    let (readme, page) = (read("README.md"), read(PERFORMANCE));
    for command in ["`SET`", "`GET`"] {
        for load in PLACES.map(|place| format!("{command} {place}")) {
            let [_, rate, _p50, p99, _cpu, ratios @ ..] = measured(&page, &load);
            let mut rounded = vec![to_hundreds(rate), to_two_digits(p99)];
            rounded.extend(ratios.map(number));
            let shown = row(&readme, "## Figures", &load);
            let shown: Vec<f64> = shown.into_iter().skip(1).map(number).collect();
            assert_eq!(shown, rounded, "README.md and {PERFORMANCE}: {load}");
        }
    }
}

#[test]
fn the_readme_has_the_measured_figures_of_strong_keys() {
    let (readme, page) = (read("README.md"), read(PERFORMANCE));
    let (_, figures) = readme.split_once("## Figures").unwrap();
    for load in ["`SET` |", "`GET`"] {
        let cells = row(&page, "## Strong keys", load);
        let (guided, plain) = cells[2].trim_end_matches(')').split_once(" (").unwrap();
        for figure in [cells[1], guided, plain] {
            assert!(figures.contains(figure), "README.md must say {figure}");
        }
    }
}

#[test]
fn figures_are_read_and_rounded() {
    let rounded = [
        to_hundreds("18 747 (14 895–21 595)"),
        to_hundreds("3 059"),
        to_two_digits("27.76"),
        to_two_digits("7.42 ms"),
    ];
    assert_eq!(format!("{rounded:?}"), "[18700.0, 3100.0, 28.0, 7.4]");
}
