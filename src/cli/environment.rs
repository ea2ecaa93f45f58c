//! Handles environment variables that are empty or unknown.

use std::{env, io};

use clap::Command;

use crate::terminal::Streams;

const PREFIX: &str = "QUORATE_";

/// The variables that the project's images, Compose files and scripts read.
const CONTAINER_VARIABLES: [&str; 10] = [
    "QUORATE_ADDRESS",
    "QUORATE_ADMIN_LISTEN",
    "QUORATE_LOGSTASH",
    "QUORATE_NET",
    "QUORATE_PUBLISH",
    "QUORATE_PUBLISH_KIBANA",
    "QUORATE_PUBLISH_LOGSTASH",
    "QUORATE_REDIS_PUBLISH",
    "QUORATE_TLS_NAME",
    "QUORATE_URL",
];

/// Makes the command treat empty variables as unset.
pub(super) fn without_empty(command: Command) -> Command {
    let command = command.mut_args(|arg| {
        let value = arg.get_env().and_then(env::var_os);
        if value.is_some_and(|value| value.is_empty()) {
            arg.env(None::<&'static str>)
        } else {
            arg
        }
    });
    command.mut_subcommands(without_empty)
}

/// A warning for each `QUORATE_` variable that has no effect.
pub(super) fn unknown(command: &Command) -> Vec<String> {
    let set = env::vars_os().filter(|(_, value)| !value.is_empty());
    let names = set.filter_map(|(name, _)| name.into_string().ok());
    let known = known(command);
    names.filter_map(|name| warning(&name, &known)).collect()
}

/// Prints the warnings to standard error.
pub(super) fn warn(unknown: &[String], streams: &mut Streams<'_>) -> io::Result<()> {
    let mut unknown = unknown.iter();
    unknown.try_for_each(|text| writeln!(streams.stderr, "quorate: {text}"))
}

fn warning(name: &str, known: &[String]) -> Option<String> {
    let word = name.strip_prefix(PREFIX)?;
    if known.iter().any(|known| known == name) || is_container_variable(name) {
        return None;
    }
    let similarity = |known: &&String| {
        let known = known.trim_start_matches(PREFIX);
        let is_part = known.contains(word) || word.contains(known);
        f64::from(u8::from(is_part)) + strsim::jaro_winkler(word, known)
    };
    let nearest = known
        .iter()
        .max_by(|a, b| similarity(a).total_cmp(&similarity(b)))?;
    let ending = format!("_{word}");
    let longer = known.iter().filter(|known| known.ends_with(&ending));
    let mut nearest: Vec<&str> = longer.chain([nearest]).map(String::as_str).collect();
    nearest.sort_unstable();
    nearest.dedup();
    let nearest = nearest.join(" or ");
    Some(format!(
        "unknown variable {name} ignored; did you mean {nearest}?"
    ))
}

/// Also accepts the variables that Kubernetes sets for a service named `quorate`, such as
/// `QUORATE_SERVICE_HOST` and `QUORATE_PORT_8080_TCP`. No setting has `PORT` in its name.
fn is_container_variable(name: &str) -> bool {
    CONTAINER_VARIABLES.contains(&name) || name.contains("_PORT") || name.ends_with("_SERVICE_HOST")
}

/// The variables of a command and its subcommands.
fn known(command: &Command) -> Vec<String> {
    let own = command.get_arguments().filter_map(clap::Arg::get_env);
    let own = own.map(|name| name.to_string_lossy().into_owned());
    let below = command.get_subcommands().flat_map(known);
    own.chain(below).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn an_unknown_variable_is_told_with_the_nearest_known_one() {
        let known = known(&Cli::command());
        let rows = [
            ("QUORATE_SEED", Some("QUORATE_SEEDS")),
            ("QUORATE_DATADIR", Some("QUORATE_DATA_DIR")),
            (
                "QUORATE_SECRET_FILE",
                Some("QUORATE_CLUSTER_SECRET_FILE or QUORATE_SITE_SECRET_FILE"),
            ),
            ("QUORATE_ENDPOINT", Some("QUORATE_ENDPOINTS")),
            ("QUORATE_Name", Some("QUORATE_NAME")),
            ("QUORATE_SEEDS", None),
            ("QUORATE_TOKEN_FILE", None),
            ("QUORATE_SERVICE_HOST", None),
            ("QUORATE_CLIENT_SERVICE_PORT_HTTP", None),
            ("QUORATE_PORT_8080_TCP_ADDR", None),
            ("MUTANT_OF_QUORATE", None),
            ("PATH", None),
        ];
        for (name, nearest) in rows {
            let said = warning(name, &known);
            let expected = nearest.map(|nearest| format!("did you mean {nearest}?"));
            match (&said, &expected) {
                (None, None) => {}
                (Some(said), Some(expected)) => assert!(said.ends_with(expected), "{said}"),
                _ => panic!("{name}: {said:?}"),
            }
        }
    }

    /// Variables that are exported for Compose cause no warning.
    #[test]
    fn the_variables_of_the_containers_are_known() {
        let (known, mut looked_at) = (known(&Cli::command()), 0);
        let mut dirs = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("docker")];
        while let Some(dir) = dirs.pop() {
            for entry in std::fs::read_dir(dir).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    dirs.push(path);
                    continue;
                }
                let text = std::fs::read(&path).unwrap();
                let text = String::from_utf8_lossy(&text);
                let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
                for name in words.filter(|word| word.len() > PREFIX.len()) {
                    looked_at += usize::from(name.starts_with(PREFIX));
                    assert_eq!(warning(name, &known), None, "{}", path.display());
                }
            }
        }
        assert!(looked_at > 50, "{looked_at}");
    }
}
