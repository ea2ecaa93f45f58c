//! What `quorate dev` prints once its nodes are ready: their addresses, and commands to try.
//!
//! The commands can be repeated, and use other keys than the README does.

use std::path::Path;

use super::secure::Secure;
use crate::Error;
use crate::harness::node::NodeProcess;
use crate::terminal::{Streams, table, with_head};

pub(super) fn show(
    nodes: &[NodeProcess],
    secure: Option<&Secure>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let row = |n: &NodeProcess| vec![n.name.clone(), n.pid().to_string(), n.client(), n.admin()];
    let head = ["NAME", "PID", "CLIENT", "ADMIN"];
    table(streams.data, &with_head(&head, nodes.iter().map(row)))?;
    let first = nodes.first().ok_or(Error::AllDied)?;
    let scheme = if secure.is_some() { "https" } else { "http" };
    writeln!(streams.data, "\nConsole: {scheme}://{}/", first.admin())?;
    show_redis(nodes, secure, streams)?;
    let (client, admin) = (first.client(), first.admin());
    let url = format!("{scheme}://{client}/kv/hello");
    if let Some(secure) = secure {
        let file = |name| quoted(&secure.file(name));
        let (ca, token, operator) = (file("ca.pem"), file("client-token"), file("operator-token"));
        // Under `cargo run` the program is not on the PATH.
        let program = std::env::args_os().next().unwrap_or("quorate".into());
        let program = quoted(Path::new(&program));
        writeln!(
            streams.data,
            "\nAll connections use TLS, and every client needs a token. Try:\n  \
             curl --cacert {ca} -H \"authorization: Bearer $(cat {token})\" \\\n    \
             -X PUT {url} -H 'content-type: application/json' -d '\"world\"'\n  \
             {program} get hello --endpoints https://{client} --ca-file {ca} --token-file {token}\n  \
             {program} status --admin https://{admin} --ca-file {ca} --token-file {operator}"
        )?;
    } else {
        writeln!(
            streams.data,
            "\nTry:\n  curl -X PUT -d world {url}\n  curl {url}"
        )?;
    }
    writeln!(streams.data, "Ctrl-C stops the cluster and keeps its data.")?;
    Ok(streams.data.flush()?)
}

fn show_redis(
    nodes: &[NodeProcess],
    secure: Option<&Secure>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let Some(port) = nodes.iter().find_map(|node| node.redis_port) else {
        return Ok(());
    };
    let all: Vec<String> = nodes.iter().filter_map(NodeProcess::redis).collect();
    let (token, tls) = secure
        .map(|secure| {
            let (token, ca) = (secure.file("client-token"), secure.file("ca.pem"));
            (
                format!("REDISCLI_AUTH=$(cat {}) ", quoted(&token)),
                format!(" --tls --cacert {}", quoted(&ca)),
            )
        })
        .unwrap_or_default();
    Ok(writeln!(
        streams.data,
        "\nRedis clients are served at {}:\n  {token}redis-cli -p {port}{tls} incr visits",
        all.join(", ")
    )?)
}

/// A path as one word of a shell command.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |c: char| c.is_alphanumeric() || "/._-".contains(c);
    if text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_quoted_only_if_a_shell_would_change_it() {
        let rows = [
            ("target/release/quorate", "target/release/quorate"),
            ("my data/ca.pem", "'my data/ca.pem'"),
            ("ada's/$x", r"'ada'\''s/$x'"),
        ];
        for (path, word) in rows {
            assert_eq!(quoted(Path::new(path)), word);
        }
    }
}
