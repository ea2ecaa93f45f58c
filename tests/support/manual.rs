//! Runs the commands of the manual from the text of its pages, and compares their output.

use std::time::Duration;

use super::eventually;
use super::terminal::{Terminals, Typed};

/// How long a read may take to show what the page shows.
const CONVERGES_WITHIN: Duration = Duration::from_mins(1);

/// Each line that begins with `$ `, and the output that the page shows below it.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```").skip(1).step_by(2);
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    let steps = steps.map(|step| step.split_once('\n').unwrap_or((step, "")));
    steps.collect()
}

/// Whether the output is the one shown, in which `…` stands for the rest of a JSON string or line.
pub fn is_shown(output: &str, shown: &str) -> bool {
    let Some((start, rest)) = shown.split_once('…') else {
        return output == shown;
    };
    let mut is_escaped = false;
    let hidden = |c: char| {
        let is_hidden = is_escaped || c != '"' && c != '\n';
        is_escaped = !is_escaped && c == '\\';
        is_hidden
    };
    let output = output.strip_prefix(start);
    output.is_some_and(|text| is_shown(text.trim_start_matches(hidden), rest))
}

/// The arguments of the page's command that begins like this.
pub fn arguments<'a>(page: &'a str, command: &str) -> &'a str {
    let line = page.lines().find_map(|line| line.strip_prefix(command));
    line.unwrap().split('#').next().unwrap()
}

/// Types the page's commands in reading order. A reader takes seconds between two commands, so a
/// read is repeated until it shows the result. Every other command runs once.
pub fn follow(page: &str, terminals: &mut Terminals) {
    let steps = steps(page);
    assert!(steps.len() > 2, "{steps:?}");
    for (command, shown) in steps {
        let matches = |typed: &Typed| typed.code == 0 && is_shown(&typed.stdout, shown.trim());
        let mut reads = [
            "quorate get ",
            "quorate keys ",
            "quorate status ",
            "cat ",
            "head ",
        ]
        .iter();
        let mut typed = terminals.run(command);
        if !matches(&typed) && reads.any(|read| command.starts_with(read)) {
            let what = format!("`{command}` prints {shown}; at first: {typed:?}");
            eventually(CONVERGES_WITHIN, &what, || {
                typed = terminals.run(command);
                matches(&typed)
            });
        }
        assert!(matches(&typed), "{command}\n{shown}\n{typed:?}");
    }
}
