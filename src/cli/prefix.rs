//! Finds a key prefix that matches more than its user probably means, in the arguments of any command.

use clap::ArgMatches;

use crate::dynamo::key::{FURTHER_DATABASES, further_databases};

/// The names of the arguments that take a key prefix. The prefixes of `token new` are checked
/// separately, in the same way as those in the token file.
const ARGUMENTS: [&str; 3] = ["prefix", "share", "strong"];

/// The warning about a prefix, if it deserves one.
pub(super) fn warning(prefix: &str) -> Option<String> {
    let warning =
        |_| format!("the prefix \"{prefix}\" has no slash at its end, so {FURTHER_DATABASES}");
    further_databases(prefix).next().map(warning)
}

/// The warning about the first suspicious prefix on a command line. A command that removes a rule gets
/// no warning, because it must give the prefix exactly as the rule has it.
pub(super) fn warning_in(matches: &ArgMatches) -> Option<String> {
    match matches.subcommand() {
        Some(("remove" | "unset", _)) => None,
        Some((_, matches)) => warning_in(matches),
        None => {
            let given = matches.ids().filter(|id| ARGUMENTS.contains(&id.as_str()));
            let mut prefixes = given
                .filter_map(|id| matches.get_raw(id.as_str()))
                .flatten();
            prefixes.find_map(|prefix| warning(prefix.to_str()?))
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_with_a_prefix_warns_about_the_databases_10_to_15() {
        let warns = |words: &str| {
            let words = ["quorate"].into_iter().chain(words.split(' '));
            warning_in(&Cli::command().try_get_matches_from(words).unwrap()).is_some()
        };
        for words in [
            "cache set P --size 1GB",
            "strong set P",
            "expiry set P --max 1h",
            "delete --prefix P",
            "undo dir --prefix P",
            "keys P",
            "export P",
            "import file --prefix P",
            "watch P",
            "usage P",
            "dev --strong P",
            "site create east --share a/ --share P",
            "site home P east",
        ] {
            assert!(warns(&words.replace('P', "redis/1")), "{words}");
            assert!(!warns(&words.replace('P', "redis/1/")), "{words}");
        }
        for words in ["cache remove redis/1", "get redis/1", "keys redis/2"] {
            assert!(!warns(words), "{words}");
        }
    }
}
