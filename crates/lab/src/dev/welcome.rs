//! What `quorate dev` prints once its nodes are ready: their addresses, and commands to try.
//!
//! The commands can be repeated, and use other keys than the README does.

use quorate_core::text::quoted;

use super::secure::Secure;
use super::sites::{DevLink, by_site};
use crate::Error;
use crate::client::connection::segment;
use crate::harness::node::NodeProcess;
use crate::terminal::{Streams, printable, table, with_head};

pub(super) fn show(
    nodes: &[NodeProcess],
    secure: Option<&Secure>,
    link: Option<&DevLink>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let row = |n: &NodeProcess| vec![n.name.clone(), n.pid().to_string(), n.client(), n.admin()];
    let head = ["NAME", "PID", "CLIENT", "ADMIN"];
    table(streams.data, &with_head(&head, nodes.iter().map(row)))?;
    match link {
        Some(link) => show_sites(nodes, link, streams)?,
        None => show_cluster(nodes, secure, streams)?,
    }
    writeln!(streams.data, "Ctrl-C stops the cluster and keeps its data.")?;
    Ok(streams.data.flush()?)
}

fn show_sites(
    nodes: &[NodeProcess],
    link: &DevLink,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let firsts: Vec<&NodeProcess> = by_site(nodes).filter_map(<[_]>::first).collect();
    let row = |node: &&NodeProcess| {
        let site = node.wiring.site().unwrap_or_default().to_owned();
        let console = format!("http://{}/", node.admin());
        vec![
            site,
            node.client(),
            node.redis().unwrap_or_default(),
            console,
        ]
    };
    let head = ["SITE", "CLIENT", "REDIS", "CONSOLE"];
    writeln!(streams.data)?;
    table(streams.data, &with_head(&head, firsts.iter().map(row)))?;
    writeln!(
        streams.data,
        "\nThe sites are {} ms apart each way, and share the keys under {}",
        link.delay_ms,
        printable(&link.shared.join(" and "))
    )?;
    let prefix = link.shared.iter().find(|it| !it.starts_with("redis/"));
    if let (Some(prefix), [here, there, ..]) = (prefix, &firsts[..]) {
        let key = segment(&format!("{prefix}hello")).replace("%2F", "/");
        let (here, there) = (here.client(), there.client());
        writeln!(
            streams.data,
            "\nTry:\n  curl -X PUT -d world 'http://{here}/kv/{key}?sites={}'\n  \
             curl http://{there}/kv/{key}",
            firsts.len()
        )?;
    }
    let cut = "`quorate dev cut us` cuts the link, and `quorate dev heal` restores it; give them the same --dir.";
    Ok(writeln!(streams.data, "{cut}")?)
}

fn show_cluster(
    nodes: &[NodeProcess],
    secure: Option<&Secure>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let first = nodes.first().ok_or(Error::AllDied)?;
    let scheme = if secure.is_some() { "https" } else { "http" };
    writeln!(
        streams.data,
        "\nConsole: {scheme}://{}/ or any other ADMIN address",
        first.admin()
    )?;
    show_redis(nodes, secure, streams)?;
    let (client, admin) = (first.client(), first.admin());
    let url = format!("{scheme}://{client}/kv/hello");
    if let Some(secure) = secure {
        let file = |name| quoted(&secure.file(name).to_string_lossy());
        let (ca, token, operator) = (file("ca.pem"), file("client-token"), file("operator-token"));
        // Under `cargo dev` the program is not on the PATH.
        let program = std::env::args_os().next().unwrap_or("quorate".into());
        let program = quoted(&program.to_string_lossy());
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
    Ok(())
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
    let (token, tls) = secure.map_or_default(|secure| {
        let (token, ca) = (secure.file("client-token"), secure.file("ca.pem"));
        (
            format!("REDISCLI_AUTH=$(cat {}) ", quoted(&token.to_string_lossy())),
            format!(" --tls --cacert {}", quoted(&ca.to_string_lossy())),
        )
    });
    Ok(writeln!(
        streams.data,
        "\nRedis clients are served at {}:\n  {token}redis-cli -p {port}{tls} incr visits",
        all.join(", ")
    )?)
}
