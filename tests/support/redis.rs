//! Debian's `redis-server`, nodes that listen for Redis clients, and a client that keeps every byte
//! of an answer.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::{Cluster, READY_TIME, eventually, free_address};

/// Longer than any command may take on a busy machine.
const ANSWER_TIME: Duration = Duration::from_secs(30);

/// Starts a cluster, and returns it with the address of each node's Redis listener.
pub fn start_cluster(nodes: usize, extra: &[&str]) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::prepare(nodes, extra);
    let addresses = start_listening(&mut cluster);
    (cluster, addresses)
}

/// Starts nodes that call each other at these addresses, and returns those of their Redis listeners.
pub fn start_behind(cluster: &mut Cluster, peers: &[String]) -> Vec<String> {
    for (node, own) in cluster.nodes.iter_mut().zip(peers) {
        node.seeds = peers.to_vec();
        (node.extra).extend(["--advertise-peer".to_owned(), own.clone()]);
    }
    start_listening(cluster)
}

fn start_listening(cluster: &mut Cluster) -> Vec<String> {
    let addresses: Vec<String> = cluster.nodes.iter().map(|_| free_address()).collect();
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        node.extra.extend(["--redis".to_owned(), address.clone()]);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    addresses
}

/// A Redis without persistence. It stops when it is dropped.
pub struct RedisServer {
    pub address: String,
    child: Child,
    command: Command,
    _dir: TempDir,
}

impl RedisServer {
    /// Starts it with these extra arguments, and waits until it listens.
    pub fn start(extra: &[&str]) -> Self {
        let (address, dir) = (free_address(), tempfile::tempdir().expect("a directory"));
        let (host, port) = address.split_once(':').expect("a port");
        // A configuration file must be the first argument.
        let mut command = Command::new("redis-server");
        command
            .args(extra)
            .args(["--bind", host, "--port", port, "--save", ""])
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        let child = command.spawn();
        let server = Self {
            address,
            child: child
                .expect("this test needs redis-server: run `make tools` as root on Debian 12"),
            command,
            _dir: dir,
        };
        server.wait_listening();
        server
    }

    /// Kills it and starts it again. It then has the keys of its last `SAVE`, if any.
    pub fn crash(&mut self) {
        self.child.kill().expect("a running server");
        self.child.wait().expect("a killed server");
        self.child = self.command.spawn().expect("redis-server");
        self.wait_listening();
    }

    fn wait_listening(&self) {
        let listens = || TcpStream::connect(&self.address).is_ok();
        eventually(READY_TIME, "redis-server listens", listens);
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        // The test is over, so an error here cannot be reported.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// An answer in RESP2 or RESP3.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frame {
    /// The first line, with its type and its end.
    pub head: Vec<u8>,
    /// The content of a string, with its end.
    pub content: Vec<u8>,
    /// The elements of an array or a set, or the names and values of a map.
    pub items: Vec<Frame>,
}

impl Frame {
    fn read(from: &mut impl BufRead) -> io::Result<Self> {
        let (mut head, mut content) = (Vec::new(), Vec::new());
        from.read_until(b'\n', &mut head)?;
        if !head.ends_with(b"\r\n") {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let length: Option<u64> = String::from_utf8_lossy(&head[1..]).trim_end().parse().ok();
        let items = match (head[0], length) {
            (b'*' | b'~' | b'>', Some(items)) => items,
            (b'%', Some(pairs)) => 2 * pairs,
            (b'$' | b'=', Some(bytes)) => {
                from.take(bytes + 2).read_to_end(&mut content)?;
                0
            }
            _ => 0,
        };
        let items = (0..items).map(|_| Self::read(from));
        Ok(Self {
            items: items.collect::<io::Result<_>>()?,
            head,
            content,
        })
    }

    /// The answer as it was sent.
    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = [&self.head[..], &self.content].concat();
        bytes.extend(self.items.iter().flat_map(Self::bytes));
        bytes
    }

    /// The same as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes()).into_owned()
    }

    pub fn is_error(&self) -> bool {
        self.head.starts_with(b"-")
    }

    /// The content of a string, without its end.
    pub fn string(&self) -> Option<&[u8]> {
        self.content.strip_suffix(b"\r\n")
    }

    pub fn integer(&self) -> Option<i64> {
        let digits = self.head.strip_prefix(b":")?;
        String::from_utf8_lossy(digits).trim_end().parse().ok()
    }
}

/// A connection to a node's Redis listener, or to a Redis.
pub struct RedisConnection(pub BufReader<TcpStream>);

impl RedisConnection {
    pub fn to(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("a connection");
        stream.set_nodelay(true).expect("an open socket");
        let timeout = stream.set_read_timeout(Some(ANSWER_TIME));
        timeout.expect("an open socket");
        Self(BufReader::new(stream))
    }

    /// Sends a command and waits for its answer.
    pub fn ask(&mut self, args: &[impl AsRef<[u8]>]) -> Frame {
        self.send(args);
        self.receive()
    }

    pub fn send(&mut self, args: &[impl AsRef<[u8]>]) {
        self.send_raw(&encode(args));
    }

    pub fn send_raw(&mut self, bytes: &[u8]) {
        let sent = self.0.get_mut().write_all(bytes);
        sent.expect("an open connection");
    }

    pub fn receive(&mut self) -> Frame {
        self.try_receive().expect("an answer")
    }

    /// Fails with `UnexpectedEof` if the server has closed the connection.
    pub fn try_receive(&mut self) -> io::Result<Frame> {
        Frame::read(&mut self.0)
    }
}

/// A command as clients send it.
pub fn encode(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args.iter().map(AsRef::as_ref) {
        bytes.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    bytes
}
