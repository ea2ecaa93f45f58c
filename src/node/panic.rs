//! The panic hook of a node.

use slog::{Logger, crit};

use super::EXIT_FATAL;

/// Ends the process on any panic, because the other actors must not run on without the failed one.
/// The log line says how to report it.
pub(super) fn exit_on_panic(log: Logger) {
    std::panic::set_hook(Box::new(move |panic| {
        crit!(log, "the node has panicked and is exiting. This is a bug in Quorate: please report \
            it as docs/operations.md describes, with this line and the preceding log. Keep the \
            data directory; the node can be restarted"; "error.message" => %panic);
        std::process::exit(EXIT_FATAL);
    }));
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::config::{Config, Settings};
    use crate::logging;

    /// Set in the process that is to panic.
    const PANICS: &str = "A_PART_OF_THE_NODE_PANICS";

    /// Runs itself once more, for the hook is the whole process's.
    #[test]
    fn a_panic_ends_the_node_and_the_log_says_what_happened_and_how_to_report_it() {
        if std::env::var_os(PANICS).is_some() {
            let settings = Settings {
                name: Some("n1".to_owned()),
                data_dir: Some("unused".into()),
                ..Settings::default()
            };
            let (log, _logs) = logging::start(&Config::load(settings).unwrap()).unwrap();
            exit_on_panic(log);
            panic!("the reason");
        }
        let this = "node::panic::tests::\
            a_panic_ends_the_node_and_the_log_says_what_happened_and_how_to_report_it";
        let mut again = Command::new(std::env::current_exe().unwrap());
        again.args([this, "--exact", "--nocapture"]);
        let output = again.env(PANICS, "1").output().unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(EXIT_FATAL), "{said}");
        let line = said.lines().find(|line| line.contains("the reason"));
        let line = line.unwrap_or_else(|| panic!("nothing of the reason: {said}"));
        for part in ["src/node/panic.rs", env!("CARGO_PKG_VERSION"), "report it"] {
            assert!(line.contains(part), "no {part} in {line}");
        }
        assert!(!line.contains("remove"), "{line}");
    }
}
