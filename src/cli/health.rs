//! `quorate health`: a health probe for containers and supervisors.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value;

use super::endpoints::{TimeoutArgs, host_port};
use super::failure::{AnswerExt, CliError};
use crate::client::{Answer, Client, Credentials, HTTPS, Request};
use crate::config::Settings;
use crate::security::certificate::pinned;
use crate::terminal::{Streams, line, printable};

const PACKAGE_CONFIG: &str = "/etc/quorate/quorate.toml";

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
    #[command(flatten)]
    timeout: TimeoutArgs,
}

/// Prints `ready` or `live`, or fails with the reason.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let path = if args.live { "/livez" } else { "/readyz" };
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
    let answer = client.ask(&Request::get(path), args.timeout.timeout).await;
    let answer = answer.map_err(|broken| CliError::Unreachable(vec![(address, broken)]))?;
    if !answer.is_success() {
        return Err(refusal(&answer));
    }
    let state: &[u8] = if args.live { b"live" } else { b"ready" };
    Ok(line(streams.data, state)?)
}

/// Replaces a wildcard address with the loopback address.
pub(super) fn connectable(listen: &str) -> String {
    match listen.parse::<SocketAddr>() {
        Ok(SocketAddr::V4(at)) if at.ip().is_unspecified() => format!("127.0.0.1:{}", at.port()),
        Ok(SocketAddr::V6(at)) if at.ip().is_unspecified() => format!("[::1]:{}", at.port()),
        Ok(_) | Err(_) => listen.to_owned(),
    }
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
