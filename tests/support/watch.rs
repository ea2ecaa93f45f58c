//! A client of a watch, which keeps a copy of its prefix.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

/// The limit for every wait.
pub const PATIENCE: Duration = Duration::from_mins(2);

/// An open stream of events, and what it has shown.
pub struct Watch {
    stream: BufReader<TcpStream>,
    text: Vec<u8>,
    /// The last `put` of each key since the last reset.
    pub entries: BTreeMap<String, Value>,
    pub is_ready: bool,
    /// The reason of each reset.
    pub resets: Vec<String>,
    /// The keys of all events.
    pub named: Vec<String>,
}

/// Sends a GET with the extra header `lines`, and does not wait for its answer.
pub fn begin(address: &str, target: &str, lines: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let head = format!("GET {target} HTTP/1.1\r\nhost: {address}\r\n{lines}\r\n");
    stream.write_all(head.as_bytes()).expect("a request");
    BufReader::new(stream)
}

/// Reads the head of an answer, and returns its status.
pub fn status(stream: &mut BufReader<TcpStream>) -> u16 {
    let lines = stream.lines().map(|line| line.expect("an answer"));
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    head[0][9..12].parse().expect("a status")
}

/// The value of the sample whose name and labels are these.
pub fn metric(admin: &str, sample: &str) -> usize {
    let page = super::Client::new().get(&format!("http://{admin}/metrics"));
    let value = page.body.lines().find_map(|line| line.strip_prefix(sample));
    value.expect(sample).trim().parse().expect("a number")
}

/// Waits until this many requests wait for a key.
pub fn until_waiting(admin: &str, requests: usize) {
    super::eventually(PATIENCE, &format!("{requests} requests wait"), || {
        metric(admin, r#"quorate_watchers{kind="key"}"#) == requests
    });
}

impl Watch {
    /// Opens a watch with this query. It tries again while the node cannot read.
    pub fn open(address: &str, query: &str, lines: &str) -> Self {
        let (target, mut opened) = (format!("/v1/?watch=true&{query}"), None);
        super::eventually(PATIENCE, "the watch begins", || {
            let status = status(opened.insert(begin(address, &target, lines)));
            assert!([200, 503, 504].contains(&status), "{status}");
            status == 200
        });
        Self {
            stream: opened.expect("a stream"),
            text: Vec::new(),
            entries: BTreeMap::new(),
            is_ready: false,
            resets: Vec::new(),
            named: Vec::new(),
        }
    }

    /// The values of each key.
    pub fn values(&self) -> Value {
        let entries = self.entries.iter();
        entries
            .map(|(key, one)| (key, one["value"].clone()))
            .collect()
    }

    /// Reads events until the copy is complete and has these values.
    pub fn until(&mut self, values: &Value) {
        self.until_it(&values.to_string(), |watch| watch.values() == *values);
    }

    /// Reads events until the copy is complete and the condition holds.
    pub fn until_it(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + PATIENCE;
        while !(self.is_ready && holds(self)) {
            let error = self.step();
            assert!(
                error.is_none() && Instant::now() < deadline,
                "no {what}, but {error:?} after {:.2000}",
                self.values().to_string()
            );
        }
    }

    /// Reads to the end of the stream, and returns the data of its last event.
    pub fn error(&mut self) -> Value {
        let (deadline, mut error) = (Instant::now() + PATIENCE, None);
        while error.is_none() && Instant::now() < deadline {
            error = self.step();
        }
        let error = error.expect("an error");
        assert_eq!(self.block(), None, "after {error}");
        error
    }

    /// Takes one event or comment. Returns the data of an error.
    fn step(&mut self) -> Option<Value> {
        let block = self.block().expect("an open stream");
        let (name, data) = block.strip_prefix("event: ")?.split_once("\ndata: ")?;
        assert!(!data.contains(['\r', '\n']), "{data}");
        let data: Value = serde_json::from_str(data).expect("JSON");
        let key = data["key"].as_str().map(str::to_owned);
        let key = key.unwrap_or_else(|| data["key"].to_string());
        self.named.extend(data.get("key").map(|_| key.clone()));
        match name {
            "put" => drop(self.entries.insert(key, data)),
            "delete" if self.is_ready => drop(self.entries.remove(&key)),
            "ready" if data == json!({}) => self.is_ready = true,
            "reset" => {
                let reason = data["reason"].as_str().expect("a reason");
                self.resets.push(reason.to_owned());
                (self.entries, self.is_ready) = (BTreeMap::new(), false);
            }
            "error" => return Some(data),
            _ => panic!("unexpected: {block}"),
        }
        None
    }

    /// The text up to the next empty line; `None` at the end of the body.
    fn block(&mut self) -> Option<String> {
        loop {
            if let Some(end) = memchr::memmem::find(&self.text, b"\n\n") {
                let block: Vec<u8> = self.text.drain(..end + 2).take(end).collect();
                return Some(String::from_utf8(block).expect("text"));
            }
            let mut size = String::new();
            self.stream.read_line(&mut size).expect("a chunk");
            let size = usize::from_str_radix(size.trim(), 16).ok();
            let size = size.filter(|size| *size > 0)?;
            let mut chunk = vec![0; size + 2];
            self.stream.read_exact(&mut chunk).expect("a whole chunk");
            self.text.extend(&chunk[..size]);
        }
    }
}
