//! A real `redis-server` at an address of the simulated network. The simulation stands still while that answers.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;

use quorate::socket::Socket;
use quorate_lab::harness::node::redis_beside;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use crate::network::{NetworkPort, network};
use crate::scheduler::CLIENTS;

/// The server listens beside this address, as a node does beside its client address.
pub const BRIDGED_REDIS: &str = "127.0.0.1:9000";

const INFO_BYTES: usize = 8192;

/// Dropping it ends the server. So does the end of the simulating thread.
pub struct RedisBridge(Child);

impl RedisBridge {
    pub fn start(dir: &Path) -> Self {
        let server = Command::new("setpriv")
            .args("--pdeathsig KILL redis-server --port 0 --unixsocket redis.sock".split(' '))
            .args(["--save", ""])
            .current_dir(dir)
            .stdout(Stdio::piped())
            .spawn();
        let mut bridge = Self(server.unwrap());
        let mut log = BufReader::new(bridge.0.stdout.take().unwrap()).lines();
        assert!(
            log.any(|line| line.unwrap().contains("to accept connections")),
            "this test needs redis-server: run `make tools` as root on Debian 12"
        );
        // The path of the directory is too long for a socket.
        let path = format!("/proc/{}/cwd/redis.sock", bridge.0.id());
        let (inbox, mut accepted) = mpsc::unbounded_channel();
        let port = NetworkPort {
            host: 0,
            is_for_sites: false,
            listener: Some((CLIENTS, Rc::new(move |socket| drop(inbox.send(socket))))),
        };
        network(|it| it.listen(redis_beside(BRIDGED_REDIS).unwrap(), port));
        spawn_local(async move {
            while let Some(client) = accepted.recv().await {
                spawn_local(relay(client, UnixStream::connect(&path).unwrap()));
            }
        });
        bridge
    }
}

impl Drop for RedisBridge {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Passes on one command at a time. The pushes that Redis has sent meanwhile arrive with its reply.
async fn relay(mut client: Socket, mut server: UnixStream) -> Option<()> {
    let mut commands = Vec::new();
    let mut replies = Vec::new();
    loop {
        let Some(command) = take_value(&mut commands) else {
            (client.read_buf(&mut commands).await.ok()).filter(|count| *count > 0)?;
            continue;
        };
        server.write_all(&command).ok()?;
        let mut answer = Vec::new();
        let mut is_answered = false;
        while !is_answered {
            if let Some(value) = take_value(&mut replies) {
                is_answered = value[0] != b'>';
                answer.extend(steadied(&command, value));
            } else {
                let mut piece = [0; 4096];
                let count = server.read(&mut piece).ok().filter(|count| *count > 0)?;
                replies.extend(&piece[..count]);
            }
        }
        client.write_all(&answer).await.ok()?;
    }
}

/// Gives a reply the same length and order in each run: `INFO` has the figures of a real process, and `SCAN` follows a
/// random hash.
fn steadied(command: &[u8], reply: Vec<u8>) -> Vec<u8> {
    let name = command.split(|it| *it == b'\n').nth(2).unwrap_or_default();
    let mut lines = Vec::from_iter(reply.split_inclusive(|it| *it == b'\n'));
    match (name, reply[0]) {
        (b"INFO\r", kind @ (b'$' | b'=')) => {
            let mut text = lines[1..].concat();
            text.resize(INFO_BYTES, b' ');
            [
                format!("{}{INFO_BYTES}\r\n", kind as char).as_bytes(),
                &text,
                b"\r\n",
            ]
            .concat()
        }
        (b"SCAN\r", b'*') => {
            lines[4..].as_chunks_mut::<2>().0.sort_unstable();
            lines.concat()
        }
        _ => reply,
    }
}

/// Removes the first value of RESP, if it is complete.
fn take_value(bytes: &mut Vec<u8>) -> Option<Vec<u8>> {
    let mut end = 0;
    let mut missing = 1;
    while missing > 0 {
        let line = bytes
            .get(end..)?
            .split_inclusive(|it| *it == b'\n')
            .next()?;
        let count = str::from_utf8(&line.strip_suffix(b"\r\n")?[1..]).ok();
        let count = count.and_then(|it| it.parse::<usize>().ok());
        end += line.len();
        missing -= 1;
        match (line[0], count) {
            (b'$' | b'=', Some(count)) => end += count + 2,
            (b'*' | b'~' | b'>', Some(count)) => missing += count,
            (b'%', Some(count)) => missing += 2 * count,
            _ => {}
        }
    }
    (end <= bytes.len()).then(|| bytes.drain(..end).collect())
}
