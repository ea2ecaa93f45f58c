//! `quorate token`.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::failure::CliError;
use crate::client::random_token;
use crate::security::tokens::{Caller, Grant, Tokens};
use crate::terminal::{Streams, line};

/// The subcommands of `quorate token`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// Make a token: print it once, and add its hash to the file that nodes read
    New(New),
}

/// The arguments of `token new`.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "one for each grant")]
pub(super) struct New {
    /// Who will show it, as logs name the caller
    name: String,
    /// May read and list the keys that begin with a prefix
    #[arg(long)]
    read: bool,
    /// May create, change and delete them
    #[arg(long)]
    write: bool,
    /// May scrape a node's metrics; for --admin-token-file
    #[arg(long)]
    metrics: bool,
    /// May see the cluster: status, ring, metrics, console; for --admin-token-file
    #[arg(long)]
    status: bool,
    /// May change the cluster and its nodes; for --admin-token-file
    #[arg(long)]
    operate: bool,
    /// What the keys begin with that it may read or write; '*' for every key
    prefixes: Vec<String>,
    /// The file of --client-tokens-file or --admin-token-file; made if it is not there. Running nodes
    /// take the token within a second [default: print the line]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Makes a token.
pub(super) fn new(args: &New, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let token = random_token()?;
    let wanted = [
        (args.read, Grant::Read),
        (args.write, Grant::Write),
        (args.metrics, Grant::Metrics),
        (args.status, Grant::Status),
        (args.operate, Grant::Operate),
    ];
    let grants = wanted.into_iter().filter(|(is_wanted, _)| *is_wanted);
    let grants = grants.map(|(_, grant)| grant).collect();
    let prefixes = args.prefixes.iter().map(|prefix| match &prefix[..] {
        "*" => Vec::new(),
        prefix => prefix.as_bytes().to_vec(),
    });
    let caller = Caller::new(&args.name, token.as_bytes(), grants, prefixes.collect());
    let caller = caller.map_err(CliError::Trust)?;
    match &args.file {
        Some(path) => {
            add(path, &caller)?;
            writeln!(
                streams.stderr,
                "the token of {} is shown only now; its hash is in {}",
                caller.name,
                path.display()
            )?;
        }
        None => writeln!(
            streams.stderr,
            "add this line to the file of tokens:\n{caller}"
        )?,
    }
    Ok(line(streams.data, token.as_bytes())?)
}

/// Appends the caller to the token file, if the file stays valid.
fn add(path: &Path, caller: &Caller) -> Result<(), CliError> {
    let file_error = CliError::file(path);
    let existing = match crate::text::read(path) {
        Err(why) if why.kind() == std::io::ErrorKind::NotFound => String::new(),
        existing => existing.map_err(file_error)?,
    };
    let break_before = if existing.is_empty() || existing.ends_with('\n') {
        ""
    } else {
        "\n"
    };
    let added = format!("{break_before}{caller}\n");
    let whole = [&existing[..], &added].concat();
    Tokens::parse(&whole).map_err(|why| CliError::Trust(format!("{}: {why}", path.display())))?;
    let mut options = OpenOptions::new();
    let file = options.create(true).append(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(added.as_bytes()))
        .map_err(file_error)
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
        let shop = made(&file, &["shop", "--read", "--write", "cart/", "a b"]).unwrap();
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap().trim()).unwrap();
        let scraper = made(&file, &["scraper", "--metrics"]).unwrap();
        let tokens = Tokens::read("--f", &file).unwrap();
        let shop = tokens.find(shop.as_bytes()).unwrap();
        assert!(shop.may(Grant::Write, b"a b/1") && !shop.may(Grant::Read, b"b"));
        assert!(tokens.find(scraper.as_bytes()).unwrap().has(Grant::Metrics));
        let before = std::fs::read(&file).unwrap();
        let rows: [(&[&str], &str); 4] = [
            (&["shop", "--read", "*"], "the name shop is used in line 1"),
            (&["a", "--read"], "need a key prefix"),
            (&["a"], "it grants nothing"),
            (&["a/b", "--metrics"], "is no name"),
        ];
        for (words, want) in rows {
            let refused = made(&file, words).unwrap_err();
            assert!(refused.contains(want), "{refused}");
        }
        assert_eq!(std::fs::read(&file).unwrap(), before);
    }
}
