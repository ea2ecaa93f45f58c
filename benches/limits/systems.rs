//! The three systems that are measured, started on free ports.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::Outcome;
use super::machine::free_address;
use super::process::Processes;

/// How often a system may be asked, twenty times a second, until it serves.
const ASKED_AT_MOST: u32 = 1200;

/// A system that serves.
#[derive(Debug)]
pub(crate) struct System {
    /// Where its nodes take requests.
    pub(crate) endpoints: Vec<String>,
    /// Its processes.
    pub(crate) ids: Vec<u32>,
}

/// The bare echo: one process.
pub(crate) fn echo(processes: &Processes) -> Outcome<System> {
    let endpoints = vec![free_address()?];
    let mut command = Command::new(std::env::current_exe()?);
    let ids = vec![processes.start(command.arg("echo").args(&endpoints))?];
    until(processes, &endpoints, connects)?;
    Ok(System { endpoints, ids })
}

/// The coordinator without logic: three processes.
pub(crate) fn bare(processes: &Processes, dir: &Path) -> Outcome<System> {
    let endpoints = free_addresses(3)?;
    let mut ids = Vec::new();
    for (i, own) in endpoints.iter().enumerate() {
        let mut command = Command::new(std::env::current_exe()?);
        let log = dir.join(format!("bare-{i}.log"));
        let peers = endpoints.iter().filter(|other| *other != own);
        ids.push(processes.start(command.args(["bare", own]).arg(log).args(peers))?);
    }
    until(processes, &endpoints, connects)?;
    Ok(System { endpoints, ids })
}

/// A cluster, as an operator would start it, with these flags beside the needed.
pub(crate) fn cluster(
    processes: &Processes,
    dir: &Path,
    quorate: &Path,
    nodes: usize,
    flags: &[&str],
) -> Outcome<System> {
    Ok(seeded_cluster(processes, dir, quorate, nodes, flags)?.0)
}

/// The same, and the seeds for further nodes.
pub(crate) fn seeded_cluster(
    processes: &Processes,
    dir: &Path,
    quorate: &Path,
    nodes: usize,
    flags: &[&str],
) -> Outcome<(System, String)> {
    let (endpoints, peers) = (free_addresses(nodes)?, free_addresses(nodes)?);
    let (seeds, mut ids) = (peers.join(","), Vec::new());
    for (i, (client, peer)) in endpoints.iter().zip(&peers).enumerate() {
        ids.push(processes.start(node(quorate, dir, i + 1, (client, peer), &seeds)?.args(flags))?);
    }
    until(processes, &endpoints, is_ready)?;
    Ok((System { endpoints, ids }, seeds))
}

pub(crate) fn node(
    quorate: &Path,
    dir: &Path,
    number: usize,
    (client, peer): (&str, &str),
    seeds: &str,
) -> Outcome<Command> {
    let (name, admin) = (format!("n{number}"), free_address()?);
    let mut command = Command::new(quorate);
    command
        .args(["server", "--exit-with-stdin", "--workers", "1"])
        .args(["--name", &name, "--client", client, "--admin", &admin])
        .args(["--peer", peer, "--seeds", seeds, "--data-dir"])
        .arg(dir.join(&name))
        .stdout(Stdio::null());
    Ok(command)
}

pub(crate) fn free_addresses(count: usize) -> Outcome<Vec<String>> {
    (0..count).map(|_| free_address()).collect()
}

pub(crate) fn until(
    processes: &Processes,
    all: &[String],
    serves: fn(&str) -> bool,
) -> Outcome<()> {
    for _ in 0..ASKED_AT_MOST {
        if all.iter().all(|address| serves(address)) {
            return Ok(());
        }
        if !processes.are_alive()? {
            return Err("a process ended before it served".into());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Err("a system does not come up".into())
}

pub(crate) fn connects(address: &str) -> bool {
    TcpStream::connect(address).is_ok()
}

pub(crate) fn is_ready(address: &str) -> bool {
    ureq::get(format!("http://{address}/readyz")).call().is_ok()
}
