//! `quorate site rejoin`, and the export that saves what the rejoin discards.
//!
//! `FILE` appears only when the export is complete, and is later replaced in one step by the lines
//! that differ. Both are written as `FILE.part`, which also marks a run as unfinished.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::calls::{UNCHANGED, address, change, finish_copy, own_site, until_copied};
use super::show::{identity, text};
use crate::cli::admin::AdminArgs;
use crate::cli::confirm::confirm;
use crate::cli::export;
use crate::cli::failure::CliError;
use crate::cli::records::QuorumArgs;
use crate::client::connection::segment;
use crate::clock::Stamp;
use crate::terminal::{Streams, line, list};
use crate::text::counted;
use crate::wire::export::ExportLine;

/// How long a change of the ring may take to reach every member, which then refuses writes.
const CLOSING_TIME: Duration = Duration::from_secs(3);

/// The arguments of `site rejoin`.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    /// Site addresses of nodes of a linked site [default: those that this site knows]
    #[arg(value_name = "HOST:PORT", value_delimiter = ',', value_parser = address)]
    addresses: Vec<String>,
    /// Export the shared keys to this new file first, wait for the copy, and then keep only the
    /// keys whose values differ. Repeat the command to continue after an interruption
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Report progress until the copy is complete
    #[arg(long)]
    wait: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The first step that a run with `--save` still has to do.
#[derive(Debug, PartialEq, Eq)]
enum RejoinStep {
    Export,
    Discard,
    Compare,
}

impl RejoinStep {
    /// Decides from the site's stage, and from whether `FILE` and `FILE.part` exist.
    fn next(stage: &str, is_saved: bool, is_unfinished: bool) -> Result<Self, &'static str> {
        match (stage, is_saved, is_unfinished) {
            ("clearing" | "copying", false, _) => Err(
                "this site is already copying, so it has no keys to save; see quorate site status",
            ),
            (_, false, _) => Ok(Self::Export),
            // A closed site has taken no write since the export.
            ("closed", true, true) => Ok(Self::Discard),
            ("clearing" | "copying" | "linked", true, true) => Ok(Self::Compare),
            (_, true, _) => Err("the file exists, and is left as it is: give --save a new file"),
        }
    }
}

pub(super) async fn run(args: &Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let mut sites = own_site(&args.admin, streams).await?;
    if let Some(file) = &args.save {
        return args.run_saving(file, &sites, streams).await;
    }
    args.check(&sites, streams).await?;
    sites = args.send(false, streams).await?;
    if args.wait {
        sites = until_copied(&args.admin, streams).await?;
    }
    finish_copy(&args.admin, &sites, streams)
}

impl Args {
    async fn send(&self, dry_run: bool, streams: &mut Streams<'_>) -> Result<Value, CliError> {
        let body = match &self.addresses[..] {
            [] => json!({"dry_run": dry_run}),
            addresses => json!({"dry_run": dry_run, "addresses": addresses}),
        };
        change(&self.admin, "rejoin", &body, streams).await
    }

    /// Checks that the rejoin would be accepted, and asks for confirmation.
    async fn check(&self, sites: &Value, streams: &mut Streams<'_>) -> Result<(), CliError> {
        self.send(true, streams).await?;
        if self.yes {
            return Ok(());
        }
        writeln!(streams.stderr, "{}", identity(sites))?;
        if self.save.is_none() {
            let loss = "writes that the other sites lack will be lost; --save FILE keeps them";
            writeln!(streams.stderr, "{loss}")?;
        }
        let question = "Discard the shared keys of this site, and copy them again?";
        confirm(question, UNCHANGED, streams)
    }

    async fn run_saving(
        &self,
        file: &Path,
        sites: &Value,
        streams: &mut Streams<'_>,
    ) -> Result<(), CliError> {
        let (part, name) = (file.with_added_extension("part"), file.display());
        let is_saved = file.try_exists().map_err(CliError::file(file))?;
        let step = RejoinStep::next(text(sites, "stage"), is_saved, part.exists());
        let step = step.map_err(|why| CliError::Site(format!("{name}: {why}")))?;
        // The site keeps them sorted and disjoint, so their exports together are sorted by key.
        let prefixes = list(sites, "shared").iter().filter_map(Value::as_str);
        let prefixes: Vec<String> = prefixes.map(str::to_owned).collect();
        if step == RejoinStep::Export {
            self.check_readable(&prefixes, streams).await?;
            self.check(sites, streams).await?;
            let out = File::create(&part).map_err(CliError::file(&part))?;
            change(&self.admin, "close", &json!({}), streams).await?;
            let notice = "writes of shared keys get 503 here until the rejoin is complete";
            writeln!(streams.stderr, "{notice}; if it stops, repeat this command")?;
            sleep(CLOSING_TIME).await;
            let (all, at) = (QuorumArgs::ALL_REPLICAS, self.admin.for_records());
            let saved = export::prefixes(&prefixes, &all, &at, out, streams).await?;
            let saved = counted(saved, "record");
            // The empty file marks this run as unfinished.
            let published = publish(&part, file).and_then(|()| File::create(&part));
            published.map_err(CliError::file(file))?;
            writeln!(streams.stderr, "{saved} saved in {name}")?;
        } else {
            writeln!(streams.stderr, "continuing the rejoin that saved {name}")?;
        }
        if step != RejoinStep::Compare {
            self.send(false, streams).await?;
        }
        let sites = until_copied(&self.admin, streams).await?;
        let kept = self.keep_differing(&prefixes, file, &part, streams).await?;
        finish_copy(&self.admin, &sites, streams)?;
        if kept == 0 {
            return Ok(writeln!(
                streams.stderr,
                "no record differed, so {name} is empty"
            )?);
        }
        Ok(writeln!(
            streams.stderr,
            "{name} keeps {} that differed. Review it: it may hold values that were deleted or \
             replaced elsewhere\nto write the lines that you keep, run: quorate import {name} \
             --existing replace --ignore-expiry-rules",
            counted(kept, "record")
        )?)
    }

    /// Fails unless the token may read every shared key, since a list would leave the others out.
    async fn check_readable(
        &self,
        prefixes: &[String],
        streams: &mut Streams<'_>,
    ) -> Result<(), CliError> {
        for prefix in prefixes {
            // A prefix may be empty, but a key may not.
            let path = format!("/v1/{}%FF", segment(prefix));
            let read = self.admin.get(&path, streams).await;
            if let Err(refusal @ CliError::Refused { status: 403, .. }) = read {
                let need = "--save needs a token with the grant read for all shared prefixes";
                writeln!(streams.stderr, "{need}")?;
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Removes the lines of `file` whose values the site has now, and counts the others.
    async fn keep_differing(
        &self,
        prefixes: &[String],
        file: &Path,
        part: &Path,
        streams: &mut Streams<'_>,
    ) -> Result<usize, CliError> {
        let mut now = export::nameless_file(directory(file)).map_err(CliError::file(file))?;
        let (quorum, at) = (QuorumArgs::default(), self.admin.for_records());
        export::prefixes(prefixes, &quorum, &at, now.try_clone()?, streams).await?;
        let mut compare = || {
            now.rewind()?;
            let mut out = BufWriter::new(File::create(part)?);
            let saved = BufReader::new(File::open(file)?);
            let kept = differing(saved, BufReader::new(&now), &mut out)?;
            out.into_inner()?.sync_all()?;
            publish(part, file).map(|()| kept)
        };
        compare().map_err(CliError::file(file))
    }
}

fn directory(file: &Path) -> &Path {
    let parent = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Renames a file durably.
fn publish(part: &Path, file: &Path) -> io::Result<()> {
    std::fs::rename(part, file)?;
    File::open(directory(file))?.sync_all()
}

/// Copies the lines of the export `saved` whose values the export `now` lacks, or lets expire earlier, and counts them.
fn differing(saved: impl BufRead, now: impl BufRead, out: &mut dyn Write) -> io::Result<usize> {
    let parse = |text: &str| {
        let record: ExportLine<'_> = serde_json::from_str(text)?;
        let values = record.values().into_iter().map(|value| {
            let expiry = value.expires.and_then(|time| time.parse().ok());
            let end = expiry.map_or(u64::MAX, |Stamp(millis)| millis);
            ((value.json.get().to_owned(), value.of), end)
        });
        let (values, ends): (Vec<_>, Vec<_>) = values.unzip();
        io::Result::Ok((record.key.bytes(), values, ends))
    };
    let mut now = now.lines().map(|text| parse(&text?));
    let (mut current, mut kept) = (now.next().transpose()?, 0);
    for text in saved.lines() {
        let text = text?;
        let (key, values, ends) = parse(&text)?;
        while current.as_ref().is_some_and(|(other, ..)| *other < key) {
            current = now.next().transpose()?;
        }
        let is_there = current.as_ref().is_some_and(|(other, held, held_until)| {
            let lasts = ends.iter().zip(held_until).all(|(end, until)| end <= until);
            *other == key && *held == values && lasts
        });
        if !is_there {
            line(out, text.as_bytes())?;
            kept += 1;
        }
    }
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_discarded_only_behind_an_export_of_this_rejoin() {
        use RejoinStep::{Compare, Discard, Export};
        let rows = [
            ("suspended", [Some(Export), None, None]),
            ("closed", [Some(Export), Some(Discard), None]),
            ("clearing", [None, Some(Compare), None]),
            ("copying", [None, Some(Compare), None]),
            ("linked", [Some(Export), Some(Compare), None]),
        ];
        for (stage, want) in rows {
            let files = [(false, true), (true, true), (true, false)];
            let steps = files.map(|(file, part)| RejoinStep::next(stage, file, part).ok());
            assert_eq!(steps, want, "{stage}");
        }
    }

    #[test]
    fn only_lines_with_other_values_are_kept() {
        let lines = [
            r#"{"key":"a","value":[1]}"#,
            r#"{"key":"c","value":[1],"expires":["2030-01-01T00:00:00Z"]}"#,
            r#"{"key":"d","value":[1],"type":"counter"}"#,
            r#"{"key":"e","value":[1,2]}"#,
            r#"{"key":{"encoded":"e%FF"},"value":[1]}"#,
            r#"{"key":"z","value":[1]}"#,
        ];
        let now =
            ["b", "bb", "c", "d", "e"].map(|key| json!({"key": key, "value": [1]}).to_string());
        let (saved, now) = (lines.join("\n"), now.join("\n") + "\n" + lines[4]);
        let mut out = Vec::new();
        let kept = differing(saved.as_bytes(), now.as_bytes(), &mut out).unwrap();
        let want = [0, 2, 3, 5].map(|n| lines[n].to_owned() + "\n").concat();
        assert_eq!((kept, String::from_utf8(out).unwrap()), (4, want));
    }

    #[test]
    fn a_renewal_that_was_not_sent_is_kept() {
        let line = |expires| json!({"key": "k", "value": [1], "expires": [expires]}).to_string();
        let now = line(Some("2030-01-01T00:00:00Z"));
        for (saved, want) in [
            (Some("2029-01-01T00:00:00Z"), 0),
            (Some("2031-01-01T00:00:00Z"), 1),
            (None, 1),
        ] {
            let kept = differing(line(saved).as_bytes(), now.as_bytes(), &mut io::sink());
            assert_eq!(kept.unwrap(), want, "{saved:?}");
        }
    }
}
