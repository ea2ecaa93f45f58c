//! Finds the process that has opened a loopback connection.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

/// Which of these processes has a connection from the port `from` to the port `to`.
pub(super) fn find(pids: &[u32], from: u16, to: u16) -> io::Result<Option<u32>> {
    if cfg!(target_os = "linux") {
        in_proc(pids, from, to)
    } else {
        with_lsof(pids, from, to)
    }
}

fn in_proc(pids: &[u32], from: u16, to: u16) -> io::Result<Option<u32>> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    let socket = |line: &str| {
        let mut fields = line.split_whitespace().skip(1);
        let is_it = fields.next()?.ends_with(&from) && fields.next()?.ends_with(&to);
        // A closed connection between the same ports has no inode.
        let inode = fields.nth(6).filter(|inode| is_it && *inode != "0")?;
        Some(format!("socket:[{inode}]"))
    };
    let Some(socket) = fs::read_to_string("/proc/net/tcp")?
        .lines()
        .find_map(socket)
    else {
        return Ok(None);
    };
    // A process that has ended has no files.
    let holds = |pid: &u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten();
        let mut targets = files.flatten().flat_map(|file| fs::read_link(file.path()));
        targets.any(|target| target == Path::new(&socket))
    };
    Ok(pids.iter().copied().find(holds))
}

fn with_lsof(pids: &[u32], from: u16, to: u16) -> io::Result<Option<u32>> {
    let port = format!("-iTCP:{from}");
    let listed = Command::new("lsof").args(["-nP", "-Fpn", &port]).output()?;
    let connection = format!("n127.0.0.1:{from}->127.0.0.1:{to}");
    let text = String::from_utf8_lossy(&listed.stdout);
    // A line with a process id precedes the lines of that process's connections.
    let mut upwards = text.lines().rev().skip_while(|line| *line != connection);
    let pid = upwards.find_map(|line| line.strip_prefix('p')?.parse().ok());
    Ok(pid.filter(|pid| pids.contains(pid)))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_connection_is_found_in_the_process_that_opened_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let [from, to] = [stream.local_addr(), stream.peer_addr()].map(|it| it.unwrap().port());
        let own = std::process::id();
        let has_lsof = Command::new("lsof").arg("-v").output().is_ok();
        for find in [find, with_lsof].iter().take(1 + usize::from(has_lsof)) {
            assert_eq!(find(&[0, own], from, to).unwrap(), Some(own));
            assert_eq!(find(&[0], from, to).unwrap(), None);
            assert_eq!(find(&[own], from, 1).unwrap(), None);
        }
    }
}
