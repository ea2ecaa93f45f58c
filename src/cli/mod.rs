//! The `quorate` command, with one file for each subcommand or group. Data goes to standard output,
//! and notices go to standard error.
//!
//! Nothing imports this room. Flags, variables, exit codes and JSON must stay compatible.

mod admin;
mod backup;
mod bench;
mod cache;
mod change_feed;
mod changes;
mod clock;
mod cluster;
mod confirm;
mod delete;
mod doctor;
mod endpoints;
mod environment;
mod events;
mod expiry;
mod export;
mod failure;
mod health;
mod import;
mod interruption;
mod key_parts;
mod keys;
mod lb;
mod local_node;
mod log_level;
mod many;
mod members;
mod pages;
mod past_time;
mod prefix;
mod ranking;
mod records;
mod restore;
mod ring;
mod rules;
mod server;
mod shards;
mod site;
mod status;
mod strong;
mod token;
mod top;
mod typed;
mod undo;
mod usage;
mod value_argument;
mod verify;
mod watch;
mod writes;

use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

use crate::lab::dev;
use crate::terminal::Streams;
use crate::threads::run_tasks;
use admin::AdminArgs;
use failure::CliError;

/// The version that the program reports. `packaging/profiled.sh` sets `PROFILE_GUIDED`.
const VERSION: &str = match option_env!("PROFILE_GUIDED") {
    Some(_) => concat!(env!("CARGO_PKG_VERSION"), " (profile-guided)"),
    None => env!("CARGO_PKG_VERSION"),
};

/// A leaderless, always-writable key-value store in the manner of Dynamo
#[derive(Debug, Parser)]
#[command(name = "quorate", version = VERSION, max_term_width = 100, after_help = EXIT_CODES)]
pub struct Cli {
    #[command(subcommand)]
    verb: Verb,
    /// A warning about a key prefix on the command line.
    #[arg(skip)]
    warning: Option<String>,
}

const EXIT_CODES: &str = "Exit codes: 0 ok, 1 error, 2 usage, 3 not found, 4 quorum not met, 5 \
    unauthorised, 6 --one found several values";

/// The groups of subcommands in the help, in the order of a new user's needs.
const TASKS: [(&str, &[&str]); 6] = [
    ("Run", &["dev", "server", "doctor"]),
    (
        "Read and write",
        &[
            "get", "create", "put", "delete", "keys", "watch", "expiry", "cache", "strong",
            "export", "import",
        ],
    ),
    (
        "Change a value",
        &["add", "insert", "remove", "field", "score", "renew"],
    ),
    (
        "Operate a cluster",
        &[
            "status",
            "events",
            "members",
            "top",
            "usage",
            "ring",
            "shards",
            "cluster",
            "site",
            "backup",
            "restore",
            "undo",
            "health",
            "log-level",
            "lb",
            "token",
        ],
    ),
    ("Test and measure", &["bench", "verify", "clock"]),
    (
        "Shell integration and help",
        &["completions", "manual", "help"],
    ),
];

#[derive(Debug, Subcommand)]
enum Verb {
    /// Run a node
    Server(server::Args),
    /// Run a local cluster, one process per node, until Ctrl-C
    Dev(dev::DevOptions),
    /// Read a key and print its values, one per line
    Get(many::GetKeys),
    /// Write a key only if it has no value
    Create(writes::Create),
    /// Write a key
    Put(writes::Put),
    /// Delete keys, or all keys with a prefix
    Delete(delete::Args),
    #[command(flatten)]
    Change(changes::Verb),
    /// List keys, one per line
    Keys(keys::Args),
    /// Print the keys with a prefix, and then each change
    Watch(watch::Args),
    /// Export the records of a cluster or a backup, one per line, or to a Redis server
    Export(export::Args),
    /// Import an export, CSV, JSON, the keys of Consul or etcd, or a running Redis server
    Import(import::Args),
    /// Check this machine and its network for a node, or a Redis server before a move
    Doctor(doctor::Args),
    /// Exit with 0 if a node is ready to serve
    Health(health::Args),
    /// Show the status of a node and its cluster
    Status(status::Args),
    /// Show what has happened in the cluster, and who has done it
    Events(events::Args),
    /// List the cluster's members
    Members(AdminArgs),
    /// Show the cluster's hottest keys and slowest requests of the last minute
    Top(AdminArgs),
    /// Show the number and size of the keys under a prefix, by the next segment of their names
    Usage(usage::Args),
    /// Show partition ownership, or the owners of one key
    Ring(ring::Args),
    /// Configure a load balancer
    #[command(subcommand)]
    Lb(lb::Verb),
    /// Change the membership: plan, commit, leave, replace, forget, and more
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Link clusters in several data centres: create, add, join, status, and more
    #[command(subcommand)]
    Site(site::Verb),
    /// Back up every node to a directory, while the cluster serves
    Backup(backup::Args),
    /// Create data directories from a backup, or verify it
    Restore(restore::Args),
    /// Put the keys of a running cluster back to an earlier time
    Undo(undo::Args),
    /// Show or set expiry rules for key prefixes
    #[command(subcommand)]
    Expiry(expiry::Verb),
    /// Give key prefixes a size, beyond which their least recently used keys are evicted
    #[command(subcommand)]
    Cache(cache::Verb),
    /// Make key prefixes safe for locks and ids: their keys behave as on one server, or give an error
    #[command(subcommand)]
    Strong(strong::Verb),
    /// Show the leader and the replicas of the shard, or recover it after the loss of a majority
    Shards(shards::Args),
    /// Show or set a node's log level
    LogLevel(log_level::Args),
    /// Inspect clocks
    #[command(subcommand)]
    Clock(clock::Verb),
    /// Create tokens for clients and operators
    #[command(subcommand)]
    Token(token::Verb),
    /// Measure a cluster's throughput and latency
    Bench(bench::Args),
    /// Check a cluster's guarantees while injecting faults
    Verify(Box<verify::Args>),
    /// Print a shell completion script
    Completions {
        /// Target shell
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Write the manual pages to a directory
    Manual {
        /// Output directory; created if missing
        dir: PathBuf,
    },
}

impl Cli {
    /// Parses the command line and the environment. Exits on a usage error, or after printing help.
    pub fn read() -> Self {
        let words = with_verb(std::env::args_os().collect());
        let command = environment::without_empty(local_node::as_default(by_tasks(Self::command())));
        let mut matches = typed::with_home(command).get_matches_from(words);
        let warning = prefix::warning_in(&matches);
        let read = Self::from_arg_matches_mut(&mut matches);
        let read = read.unwrap_or_else(|error| error.format(&mut Self::command()).exit());
        Self { warning, ..read }
    }
}

/// Makes the help list the subcommands in groups.
fn by_tasks(command: Command) -> Command {
    // Clap adds this verb only when it reads the command line.
    const HELP_ABOUT: &str = "Print this message or the help of the given subcommand(s)";
    let listed = |name: &&str| {
        let about = command.find_subcommand(name).and_then(Command::get_about);
        let about = about.map_or_else(|| HELP_ABOUT.to_owned(), ToString::to_string);
        format!("  {name:<11} {about}\n")
    };
    let tasks = TASKS.map(|(task, names)| {
        let verbs: String = names.iter().map(listed).collect();
        format!("\n{task}:\n{verbs}")
    });
    let verbs = tasks.concat();
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{verbs}\nOptions:\n{{options}}{{after-help}}"
    ))
}

/// Inserts `server` if the command line starts with a flag.
fn with_verb(mut words: Vec<OsString>) -> Vec<OsString> {
    let first = words.get(1).and_then(|word| word.to_str());
    let is_flag = first.is_some_and(|word| word.starts_with("--") && word.len() > 2);
    if is_flag && !matches!(first, Some("--help" | "--version")) {
        words.insert(1, "server".into());
    }
    words
}

/// Runs the command, and prints its error to standard error.
pub fn run(cli: Cli) -> ExitCode {
    // Only these commands write files for other users, and those hold no data.
    if !matches!(cli.verb, Verb::Manual { .. } | Verb::Lb(_)) {
        crate::security::permissions::create_only_private_files();
    }
    let may_end_early = only_shows(&cli.verb);
    let (stdout, stderr) = (io::stdout(), io::stderr());
    let is_terminal = stdout.is_terminal();
    // Not locked: the log lines of a server's other threads go to standard output too.
    let mut data = io::BufWriter::new(&stdout);
    let result = {
        let mut streams = Streams {
            data: &mut data,
            stderr: &mut interruption::LenientStderr,
            is_terminal,
        };
        perform(cli, &mut streams).and_then(|()| Ok(data.flush()?))
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) if !failure.is_closed_pipe() => report(&failure, &stderr),
        Err(_) if may_end_early => ExitCode::SUCCESS,
        Err(_) => report(&CliError::OutputClosed, &stderr),
    }
}

/// Whether the command has no effect and no verdict, so that its reader may stop at any line.
fn only_shows(verb: &Verb) -> bool {
    matches!(
        verb,
        Verb::Get(_)
            | Verb::Keys(_)
            | Verb::Watch(_)
            | Verb::Status(status::Args { check: false, .. })
            | Verb::Events(_)
            | Verb::Members(_)
            | Verb::Top(_)
            | Verb::Ring(_)
            | Verb::Shards(shards::Args { verb: None, .. })
            | Verb::Usage(_)
            | Verb::Clock(_)
            | Verb::Completions { .. }
    )
}

/// Prints the error, and returns its exit code.
fn report(failure: &CliError, mut stderr: &io::Stderr) -> ExitCode {
    match writeln!(stderr, "quorate: {failure}") {
        Ok(()) => ExitCode::from(failure.exit_code()),
        Err(_) => ExitCode::FAILURE,
    }
}

fn perform(Cli { verb, warning }: Cli, streams: &mut Streams<'_>) -> Result<(), CliError> {
    if let Some(warning) = warning {
        writeln!(streams.stderr, "warning: {warning}")?;
    }
    let unknown = environment::unknown(&Cli::command());
    if let Verb::Server(args) = verb {
        return server::run(args, unknown, streams);
    }
    environment::warn(&unknown, streams)?;
    run_tasks(Box::pin(perform_verb(verb, streams)))?
}

/// Runs a command as a task of the caller, as the simulation does. The error is the message of its failure.
pub async fn run_as_task(cli: Cli, streams: &mut Streams<'_>) -> Result<(), String> {
    let performed = Box::pin(perform_verb(cli.verb, streams)).await;
    performed.map_err(|why| why.to_string())
}

async fn perform_verb(verb: Verb, streams: &mut Streams<'_>) -> Result<(), CliError> {
    match verb {
        Verb::Server(_) => Err(CliError::Usage("a node needs a process of its own")),
        Verb::Dev(args) => Ok(dev::run(args, streams).await?),
        Verb::Get(args) => many::get(args, streams).await,
        Verb::Create(args) => writes::create(args, streams).await,
        Verb::Put(args) => writes::put(args, streams).await,
        Verb::Delete(args) => delete::run(args, streams).await,
        Verb::Change(verb) => changes::run(verb, streams).await,
        Verb::Keys(args) => keys::run(args, streams).await,
        Verb::Watch(args) => watch::run(args, streams).await,
        Verb::Export(args) => export::run(args, streams).await,
        Verb::Import(args) => import::run(args, streams).await,
        Verb::Doctor(args) => doctor::run(args, streams).await,
        Verb::Health(args) => health::run(args, streams).await,
        Verb::Status(args) => status::run(args, streams).await,
        Verb::Events(args) => events::run(args, streams).await,
        Verb::Members(args) => members::run(args, streams).await,
        Verb::Top(args) => args.print("/top", top::show, streams).await,
        Verb::Ring(args) => ring::run(args, streams).await,
        Verb::Lb(lb::Verb::Render(args)) => lb::run(args, streams).await,
        Verb::Cluster(verb) => cluster::run(verb, streams).await,
        Verb::Site(verb) => site::run(verb, streams).await,
        Verb::Backup(args) => backup::run(args, streams).await,
        Verb::Restore(args) => restore::run(&args, streams),
        Verb::Undo(args) => undo::run(args, streams).await,
        Verb::Expiry(verb) => expiry::run(verb, streams).await,
        Verb::Cache(verb) => cache::run(verb, streams).await,
        Verb::Strong(verb) => strong::run(verb, streams).await,
        Verb::Shards(args) => shards::run(args, streams).await,
        Verb::Usage(args) => usage::run(args, streams).await,
        Verb::LogLevel(args) => log_level::run(args, streams).await,
        Verb::Clock(verb) => clock::run(&verb, streams),
        Verb::Token(token::Verb::New(args)) => token::new(&args, streams),
        Verb::Bench(args) => bench::run(args, streams).await,
        Verb::Verify(args) => verify::run(*args, streams).await,
        Verb::Completions { shell } => {
            // The generator would panic on a closed pipe, so it writes to memory.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
            Ok(streams.data.write_all(&script)?)
        }
        Verb::Manual { dir } => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &dir))
            .map_err(CliError::file(&dir)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_belongs_to_one_task() {
        let mut command = Cli::command();
        command.build();
        let mut verbs: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        let mut listed: Vec<&str> = TASKS.iter().flat_map(|task| task.1).copied().collect();
        verbs.sort_unstable();
        listed.sort_unstable();
        assert_eq!(verbs, listed);
    }

    #[test]
    fn flags_alone_start_a_node() {
        let rows: [(&[&str], &[&str]); 5] = [
            (&["--name", "n1"], &["server", "--name", "n1"]),
            (&["--help"], &["--help"]),
            (&["-V"], &["-V"]),
            (&["get", "--one", "k"], &["get", "--one", "k"]),
            (&[], &[]),
        ];
        for (typed, meant) in rows {
            let words = |words: &[&str]| {
                let words = ["quorate"].iter().chain(words);
                words.map(OsString::from).collect::<Vec<_>>()
            };
            assert_eq!(with_verb(words(typed)), words(meant));
        }
    }
}
