//! `quorate token`.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::failure::CliError;
use crate::client::random_token;
use crate::security::tokens::{Caller, Grant, Tokens};
use crate::terminal::{Streams, line};
use crate::text::percent_decoded;

/// The bit in a directory's mode by which new files get the directory's group.
const SET_GROUP_ID: u32 = 0o2000;

/// The subcommands of `quorate token`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// Create a token: print it once, and add its hash to a token file
    New(New),
}

/// The arguments of `token new`.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "one for each grant")]
pub(super) struct New {
    /// Name of the token's holder, shown in logs
    name: String,
    /// Allow reading and listing keys with the given prefixes
    #[arg(long)]
    read: bool,
    /// Allow creating, changing and deleting keys with the given prefixes
    #[arg(long)]
    write: bool,
    /// Allow scraping metrics; for --admin-token-file
    #[arg(long)]
    metrics: bool,
    /// Allow viewing the status, ring, metrics and console; for --admin-token-file
    #[arg(long)]
    status: bool,
    /// Allow viewing and changing the cluster and its nodes; for --admin-token-file
    #[arg(long)]
    operate: bool,
    /// Allow taking a backup, which holds every key; for --admin-token-file
    #[arg(long)]
    backup: bool,
    /// Key prefix that the token may read or write, percent-encoded (%20 for a space); '*' for all
    /// keys
    prefixes: Vec<String>,
    /// File used as --client-tokens-file or --admin-token-file; created if missing. Running nodes
    /// accept the token within a second [default: print the line]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Makes a token.
pub(super) fn new(args: &New, streams: &mut Streams<'_>) -> Result<(), CliError> {
    if args.prefixes.iter().any(String::is_empty) {
        // Most likely a variable of the shell that is not set.
        return Err(CliError::Usage("a prefix is empty: use '*' for all keys"));
    }
    let token = random_token()?;
    let wanted = [
        (args.read, Grant::Read),
        (args.write, Grant::Write),
        (args.metrics, Grant::Metrics),
        (args.status, Grant::Status),
        (args.operate, Grant::Operate),
        (args.backup, Grant::Backup),
    ];
    let grants = wanted.into_iter().filter(|(is_wanted, _)| *is_wanted);
    let grants = grants.map(|(_, grant)| grant).collect();
    let prefixes = args.prefixes.iter().map(|prefix| match &prefix[..] {
        "*" => Vec::new(),
        // A text that is no valid encoding, such as `100%`, stands for itself.
        prefix => percent_decoded(prefix).unwrap_or_else(|| prefix.as_bytes().to_vec()),
    });
    let caller = Caller::new(&args.name, token.as_bytes(), grants, prefixes.collect());
    let caller = caller.map_err(CliError::Trust)?;
    for warning in caller.doubtful_prefixes() {
        writeln!(streams.stderr, "warning: {warning}")?;
    }
    match &args.file {
        Some(path) => {
            add(path, &caller)?;
            writeln!(
                streams.stderr,
                "the token for {} is shown only once; its hash is in {}",
                caller.name,
                path.display()
            )?;
        }
        None => writeln!(streams.stderr, "add this line to the token file:\n{caller}")?,
    }
    Ok(line(streams.data, token.as_bytes())?)
}

/// Appends the caller to the token file, if the file stays valid.
fn add(path: &Path, caller: &Caller) -> Result<(), CliError> {
    let file_error = CliError::file(path);
    let existing = match crate::text::read(path) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => String::new(),
        existing => existing.map_err(file_error)?,
    };
    let break_before = if existing.is_empty() || existing.ends_with('\n') {
        ""
    } else {
        "\n"
    };
    let added = format!("{break_before}{caller}\n");
    let whole = [&existing[..], &added].concat();
    let refused = |why: String| CliError::Trust(format!("{}: {why}", path.display()));
    Tokens::parse(&existing).map_err(refused)?;
    // The new line is valid by itself, so only its name can conflict.
    Tokens::parse(&whole).map_err(|why| {
        let why = why.split_once(": ").map_or(&*why, |(_line, rest)| rest);
        refused(format!(
            "{why}: choose another name, or remove that line first"
        ))
    })?;
    let written = open(path).and_then(|mut file| file.write_all(added.as_bytes()));
    written.map_err(file_error)
}

/// Opens the file for appending. A new file is private, unless its directory is set up to share
/// files with a group, as that of the Debian package is with the service.
fn open(path: &Path) -> io::Result<File> {
    let is_new = !path.exists();
    let mut options = OpenOptions::new();
    let file = options.create(true).append(true).mode(0o600).open(path)?;
    if is_new && path.with_file_name(".").metadata()?.mode() & SET_GROUP_ID != 0 {
        file.set_permissions(Permissions::from_mode(0o640))?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        new: New,
    }

    fn made(file: &Path, words: &[&str]) -> Result<String, String> {
        let words = ["new"].iter().chain(words).copied();
        let mut args = Line::try_parse_from(words).unwrap().new;
        args.file = Some(file.to_owned());
        let (mut data, mut stderr) = (Vec::new(), Vec::new());
        let mut streams = Streams {
            data: &mut data,
            stderr: &mut stderr,
            is_terminal: false,
        };
        new(&args, &mut streams).map_err(|why| why.to_string())?;
        Ok(String::from_utf8(data).unwrap().trim().to_owned())
    }

    #[test]
    fn a_new_token_is_known_by_the_file_and_grants_what_was_said() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("tokens");
        let words = ["shop", "--read", "--write", "a b", "c%20d", "e%2520", "9%"];
        let shop = made(&file, &words).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap().trim()).unwrap();
        let scraper = made(&file, &["scraper", "--metrics"]).unwrap();
        let tokens = Tokens::read("--f", &file).unwrap();
        let shop = tokens.find(shop.as_bytes()).unwrap();
        for key in ["a b/1", "c d/1", "e%20", "9%"] {
            assert!(shop.may(Grant::Write, key.as_bytes()), "{key}");
        }
        assert!(!shop.may(Grant::Read, b"b") && !shop.may(Grant::Read, b"c%20d"));
        assert!(tokens.find(scraper.as_bytes()).unwrap().has(Grant::Metrics));
        let before = std::fs::read(&file).unwrap();
        let rows: [(&[&str], &str); 5] = [
            (
                &["shop", "--read", "*"],
                "tokens: the name shop is already used in line 1: choose",
            ),
            (&["a", "--read"], "must be followed by a key prefix"),
            (&["a", "--read", "b", ""], "a prefix is empty"),
            (&["a"], "has no grants"),
            (&["a/b", "--metrics"], "invalid name"),
        ];
        for (words, want) in rows {
            let refused = made(&file, words).unwrap_err();
            assert!(refused.contains(want), "{refused}");
        }
        assert_eq!(std::fs::read(&file).unwrap(), before);
    }
}
