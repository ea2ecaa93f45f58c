//! Writes the lines of an undo, until a request fails or a signal arrives.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::pin::pin;

use futures_util::future::join_all;
use serde_json::json;

use super::saved::{SavedHead, keyed_lines};
use crate::cli::endpoints::{EndpointArgs, RetryingClient};
use crate::cli::failure::{AnswerExt, CliError};
use crate::cli::import::{ImportMode, send, send_lines};
use crate::cli::interruption::StopSignals;
use crate::cli::many::flush_header;
use crate::cli::pages::shown;
use crate::client::Request;
use crate::limits::{IMPORT_AT_ONCE, Limits};
use crate::terminal::{Progress, printable};
use crate::wire::export::{ExportLine, ImportReport, KeyName};

/// The requests that run at once.
const REQUESTS: usize = 6;

const STOPPING: &str = "waiting for the requests that were sent; another Ctrl-C stops at once";

/// Asks a node to log that the undo begins.
async fn announce(
    at: &EndpointArgs,
    head: &SavedHead,
    progress: &Progress,
) -> Result<(), CliError> {
    let request = Request {
        fields: flush_header(&head.prefix, head.keys) + "&undo=true\r\n",
        ..Request::json("PATCH", "/v1/?many=write", Some(&json!({"writes": []})))
    };
    let mut client = RetryingClient::new(at, 0, progress.retry_notice())?;
    client.ask(&request).await?.successful().map(drop)
}

/// Sends the lines, and remembers how far it has come.
pub(super) struct LineSender<'a> {
    pub(super) at: &'a EndpointArgs,
    pub(super) mode: ImportMode,
    pub(super) signals: StopSignals,
    /// The number of lines that were sent.
    pub(super) count: usize,
    /// The combined report of the requests. It numbers the lines from 0, and omits the lines of failed requests.
    pub(super) report: ImportReport,
}

impl LineSender<'_> {
    /// Imports `lines`, which belong to the undo that `head` describes. Prints each key that fails, or that is left
    /// unchanged because it has changed since the preview.
    pub(super) async fn send(
        &mut self,
        lines: File,
        head: &SavedHead,
        progress: &mut Progress,
        stderr: &mut dyn Write,
    ) -> Result<(), CliError> {
        let (at, mode, all) = (self.at, self.mode, head.keys);
        tokio::select! {
            announced = announce(at, head, progress) => announced?,
            () = self.signals.next() => return Err(CliError::Interrupted),
        }
        let clients = (0..REQUESTS).map(|n| RetryingClient::new(at, n, progress.retry_notice()));
        let mut clients = clients.collect::<Result<Vec<_>, _>>()?;
        let mut lines = BufReader::new(lines).split(b'\n').peekable();
        while lines.peek().is_some() {
            let requests = clients.iter().map(|_| next_request(&mut lines));
            let requests = requests.collect::<io::Result<Vec<_>>>()?;
            let (mut start, mut outcome) = (self.count, Ok(()));
            self.count += requests.iter().map(Vec::len).sum::<usize>();
            let sent = clients.iter_mut().zip(&requests);
            let sent = sent.map(|(client, lines)| send_lines(client, lines, mode));
            let mut answers = pin!(join_all(sent));
            // Keep waiting after the first signal: only the answers tell which of these keys were left unchanged.
            let reports = loop {
                tokio::select! {
                    reports = &mut answers => break reports,
                    () = self.signals.next() => {}
                }
                std::mem::replace(&mut outcome, Err(CliError::Interrupted))?;
                progress.end(stderr)?;
                writeln!(stderr, "{STOPPING}")?;
            };
            for (report, lines) in reports.into_iter().zip(&requests) {
                let noted = report.and_then(|mut report| {
                    name_the_rest(&report, lines, progress, stderr)?;
                    report.kept_lines.iter_mut().for_each(|it| *it += start);
                    report.failed.iter_mut().for_each(|it| it.line += start);
                    self.report.add(report);
                    Ok(())
                });
                (start, outcome) = (start + lines.len(), outcome.and(noted));
            }
            outcome?;
            let (done, percent) = (self.count, (self.count * 100 / all) as u64);
            progress.update(&format!("{done} of {all} keys"), Some(percent), stderr)?;
        }
        Ok(())
    }

    /// Adds the later `parts` to the huge keys that it has written. `first_parts` has the line of each such key.
    pub(super) async fn complete(
        &mut self,
        parts: &File,
        mut first_parts: BTreeMap<Vec<u8>, usize>,
        progress: &mut Progress,
        stderr: &mut dyn Write,
    ) -> Result<(), CliError> {
        first_parts.retain(|_, line| {
            !self.report.kept_lines.contains(line)
                && !self.report.failed.iter().any(|it| it.line == *line)
        });
        let mut client = RetryingClient::new(self.at, 0, progress.retry_notice())?;
        for part in keyed_lines(parts) {
            let (key, line) = part?;
            if !first_parts.contains_key(&key) {
                continue;
            }
            let line = (0, (line + "\n").into_bytes());
            let sent = tokio::select! {
                sent = send(&mut client, vec![&line], self.mode) => sent,
                () = self.signals.next() => Err(CliError::Interrupted),
            };
            let why = sent.map(|it| it.failed.first().map(|it| printable(&it.message)));
            if let Some(why) = why.unwrap_or_else(|why| Some(why.to_string())) {
                let left = first_parts.split_off(&key).into_keys();
                let left = Vec::from_iter(left.map(|key| shown(&KeyName::of(&key))));
                return Err(CliError::Backup(format!(
                    "{why}; only the first entries of {} are back; run the undo again",
                    left.join(", ")
                )));
            }
            progress.update(
                &format!("the parts of {}", shown(&KeyName::of(&key))),
                None,
                stderr,
            )?;
        }
        Ok(())
    }
}

/// Prints each key of a request that has failed, or that was left unchanged because it has changed since the preview.
fn name_the_rest(
    report: &ImportReport,
    lines: &[(usize, Vec<u8>)],
    progress: &mut Progress,
    stderr: &mut dyn Write,
) -> Result<(), CliError> {
    let failed = report.failed.iter();
    let failed = failed.map(|it| (it.line, printable(&format!("{} ({})", it.message, it.code))));
    let kept = report.kept_lines.iter();
    for (place, why) in failed.chain(kept.map(|it| (*it, "changed since the preview".to_owned()))) {
        let line = lines.get(place).map_or(&[][..], |(_, line)| line);
        let key = serde_json::from_slice::<ExportLine<'_>>(line)?.key;
        progress.end(stderr)?;
        writeln!(stderr, "{}: {why}", shown(&key))?;
    }
    Ok(())
}

/// The next lines that fit into one request, each with its index in that request.
fn next_request(
    lines: &mut std::iter::Peekable<impl Iterator<Item = io::Result<Vec<u8>>>>,
) -> io::Result<Vec<(usize, Vec<u8>)>> {
    let (mut taken, mut bytes, most) = (Vec::new(), 0, Limits::default().body_bytes());
    while taken.len() < IMPORT_AT_ONCE {
        let fits = |line: &Vec<u8>| taken.is_empty() || bytes + line.len() < most;
        let Some(line) = lines.next_if(|line| line.as_ref().ok().is_none_or(fits)) else {
            break;
        };
        let line = [line?, vec![b'\n']].concat();
        bytes += line.len();
        taken.push((taken.len(), line));
    }
    Ok(taken)
}
