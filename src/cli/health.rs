//! `quorate health`: a health probe for containers and supervisors.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::endpoints::{TimeoutArgs, host_port, seconds};
use super::failure::{AnswerExt, CliError};
use super::local_node::{PACKAGE_CONFIG, connectable};
use crate::client::{Answer, Client, Credentials, HTTPS, Request};
use crate::config::Settings;
use crate::security::certificate::pinned;
use crate::terminal::{Streams, flag, joined, line, list, printable};

/// The pause between two checks with `--wait`.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// The arguments of `health`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The node's client address, as passed to `quorate server` [default: that in --config, or
    /// 127.0.0.1:8080]
    #[arg(long, env = "QUORATE_CLIENT", value_name = "HOST:PORT", value_parser = host_port)]
    client: Option<String>,
    /// The node's configuration file, for its address and certificate; unused with --client
    /// [default: /etc/quorate/quorate.toml, if it can be read]
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's TLS certificate for clients, if it has one
    #[arg(long, env = "QUORATE_TLS_CERT", value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Check only that the process responds, not that it is READY and reaches a quorum
    #[arg(long)]
    live: bool,
    /// Check instead that this node can be stopped: every partition keeps a quorum, and no other node
    /// is away or behind
    #[arg(long, conflicts_with = "live")]
    safe_to_stop: bool,
    /// Repeat the check until it succeeds, for at most this time [default: a day]
    #[arg(long, value_name = "SECONDS", value_parser = seconds, num_args = 0..=1, default_missing_value = "86400")]
    wait: Option<Duration>,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

/// Prints `ready`, `live` or `safe to stop`, or fails with the reason.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let (path, state) = match (args.live, args.safe_to_stop) {
        (true, _) => ("/livez", "live"),
        (_, true) => ("/safe-to-stop", "safe to stop"),
        _ => ("/readyz", "ready"),
    };
    let file = match (&args.client, &args.config) {
        (Some(_), _) => Settings::default(),
        (None, Some(file)) => Settings::read(file)?,
        (None, None) => Settings::read(PACKAGE_CONFIG.as_ref()).unwrap_or_default(),
    };
    let listen = args.client.or(file.client);
    let address = connectable(listen.as_deref().unwrap_or("127.0.0.1:8080"));
    // The certificate need not name the local address, so it is pinned instead.
    let certificate = args.tls_cert.or(file.tls_cert);
    let tls = certificate.map(|file| pinned("--tls-cert", &file));
    let tls = tls.transpose().map_err(CliError::Trust)?;
    let endpoint = match (&tls, address.starts_with(HTTPS)) {
        (Some(_), false) => [HTTPS, &address].concat(),
        (Some(_), true) | (None, _) => address.clone(),
    };
    let credentials = Credentials {
        tls,
        ..Credentials::default()
    };
    let mut client = Client::new(endpoint).with(&credentials);
    let (until, mut told) = (
        Instant::now() + args.wait.unwrap_or_default(),
        String::new(),
    );
    loop {
        let (why, may_pass) = match client.ask(&Request::get(path), args.timeout.timeout).await {
            Err(broken) => (CliError::Unreachable(vec![(address.clone(), broken)]), true),
            Ok(answer) => match objection(&answer, args.safe_to_stop)? {
                Some(objection) => objection,
                None => return Ok(line(streams.data, state.as_bytes())?),
            },
        };
        if !may_pass || Instant::now() >= until {
            return Err(why);
        }
        if told != why.to_string() {
            told = why.to_string();
            writeln!(streams.stderr, "waiting: {told}")?;
        }
        sleep(ASK_EVERY).await;
    }
}

/// Why the check has failed, if it has, and whether it may pass later.
fn objection(answer: &Answer, is_for_stop: bool) -> Result<Option<(CliError, bool)>, CliError> {
    if !answer.is_success() {
        return Ok(Some((refusal(answer), answer.status == 503)));
    } else if !is_for_stop {
        return Ok(None);
    }
    let safety: Value = serde_json::from_slice(&answer.body)?;
    let why = CliError::UnsafeToStop(joined(list(&safety, "reasons"), "; "));
    Ok((!flag(&safety, "safe")).then(|| (why, flag(&safety, "may_pass"))))
}

/// Prefers the node's reason for not being ready to the general error.
fn refusal(answer: &Answer) -> CliError {
    let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let text = |field| body.get(field).and_then(Value::as_str);
    match (text("reason"), text("waiting_for")) {
        (Some(reason), None) => CliError::NotServing(printable(reason)),
        (Some(reason), Some(waiting)) => {
            CliError::NotServing(printable(&format!("{reason}, {waiting}")))
        }
        (None, _) => answer.refusal(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_means_every_interface_is_asked_on_loopback() {
        let rows = [
            ("0.0.0.0:8080", "127.0.0.1:8080"),
            ("[::]:8080", "[::1]:8080"),
            ("10.0.0.1:8080", "10.0.0.1:8080"),
            ("localhost:8080", "localhost:8080"),
        ];
        for (listen, want) in rows {
            assert_eq!(connectable(listen), want);
        }
    }

    #[test]
    fn a_refusal_names_the_reason_where_there_is_one() {
        let rows = [
            (
                r#"{"code":"not_ready","reason":"no_quorum"}"#,
                "not ready: no_quorum",
            ),
            (
                r#"{"code":"not_ready","reason":"new","waiting_for":"waiting for n2"}"#,
                "not ready: new, waiting for n2",
            ),
            (r#"{"code":"x","message":"Text"}"#, "Text (x, 503)"),
            (
                "a proxy",
                "the response is not from a Quorate node (status 503)",
            ),
        ];
        for (body, want) in rows {
            let answer = Answer {
                status: 503,
                body: body.as_bytes().to_vec(),
                acks: None,
                etag: None,
            };
            assert_eq!(refusal(&answer).to_string(), want);
        }
    }
}
