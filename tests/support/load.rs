//! A paced load on a balancer or on some nodes. Acknowledged writes are recorded and checked at
//! the end.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use super::connection::{Connection, NoAnswer};
use super::http::{Answer, Client};
use super::process::pace;
use super::wait::while_progressing;

/// Simulated users and the results of their requests so far.
pub struct Load {
    /// Each user calls these addresses in turn.
    addresses: Vec<String>,
    /// Whether users retry when HTTP allows it; see [`Load::that_repeats`].
    repeats: bool,
    repeated: AtomicUsize,
    stop: AtomicBool,
    done: AtomicUsize,
    /// The failures since the last tally.
    wrong: Mutex<Vec<String>>,
    /// Each key's last acknowledged value, and later values whose writes have an unknown outcome.
    acknowledged: Mutex<Vec<(String, Vec<Value>)>>,
}

impl Load {
    /// A load whose users call this address.
    pub fn at(address: &str) -> Self {
        Self::across(vec![address.to_owned()])
    }

    /// A load whose users send each request to the next of these addresses.
    pub fn across(addresses: Vec<String>) -> Self {
        Self {
            addresses,
            repeats: false,
            repeated: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            done: AtomicUsize::new(0),
            wrong: Mutex::default(),
            acknowledged: Mutex::default(),
        }
    }

    /// A load whose users retry a request if its reused connection closed before the first byte of
    /// the answer. A retried write keeps its `Idempotency-Key`.
    pub fn that_repeats(address: &str) -> Self {
        Self {
            repeats: true,
            ..Self::at(address)
        }
    }

    /// The number of retried requests. Each counts once in the total of requests.
    pub fn repeated(&self) -> usize {
        self.repeated.load(Ordering::Relaxed)
    }

    /// Runs the users while `act` runs, and returns its result.
    pub fn during<T>(&self, users: usize, act: impl FnOnce() -> T) -> T {
        let stopping = Stop(&self.stop);
        std::thread::scope(|scope| {
            for user in 0..users {
                scope.spawn(move || self.use_keys(user));
            }
            let made = act();
            drop(stopping);
            made
        })
    }

    /// The number of requests since the last call, and a description of each failure.
    pub fn tally(&self) -> (usize, Vec<String>) {
        let wrong = std::mem::take(&mut *self.wrong.lock().expect("no user failed"));
        (self.done.swap(0, Ordering::Relaxed), wrong)
    }

    /// Requests since the last tally.
    pub fn done(&self) -> usize {
        self.done.load(Ordering::Relaxed)
    }

    /// Waits until the users have made this many more requests.
    pub fn after_requests(&self, more: usize) {
        let (enough, done) = (self.done() + more, || self.done());
        let patience = Duration::from_secs(20);
        while_progressing(patience, "the users go on", done, || done() >= enough);
    }

    fn use_keys(&self, user: usize) {
        let addresses = self.addresses.iter();
        let mut connections: Vec<_> = addresses.map(|a| Connection::to(a)).collect();
        for round in paced(&self.stop) {
            self.use_key(&mut connections, &format!("user{user}-{round}"));
        }
    }

    /// Creates one key, then reads and writes it several times.
    fn use_key(&self, connections: &mut [Connection], key: &str) {
        if self
            .ask(connections, "POST", key, &json!({"value": 0}))
            .is_none()
        {
            return;
        }
        let mut may_hold = vec![json!(0)];
        for n in 1..20 {
            pace();
            let read = self.ask(connections, "GET", key, &Value::Null);
            let Some(read) = read.filter(|_| self.goes_on()) else {
                continue;
            };
            let put = json!({"value": n, "clock": read.clock()});
            if self.ask(connections, "PUT", key, &put).is_some() {
                may_hold.clear();
            }
            may_hold.push(json!(n));
        }
        let mut all = self.acknowledged.lock().expect("no user failed");
        all.push((key.to_owned(), may_hold));
    }

    /// Sends a request. Returns the answer if it is the expected one.
    fn ask(
        &self,
        connections: &mut [Connection],
        method: &str,
        key: &str,
        body: &Value,
    ) -> Option<Answer> {
        self.done.fetch_add(1, Ordering::Relaxed);
        connections.rotate_left(1);
        let connection = &mut connections[0];
        let head = format!("{method} /v1/{key}");
        let (mut lines, mut text) = (String::new(), String::new());
        if method != "GET" {
            let name = if self.repeats {
                format!("idempotency-key: {key}-{}\r\n", body["value"])
            } else {
                String::new()
            };
            lines = format!("content-type: application/json\r\n{name}");
            text = body.to_string();
        }
        let mut told = connection.call(&head, &lines, &text);
        if self.repeats && matches!(told, Err(NoAnswer::ClosedWhileKept)) {
            self.repeated.fetch_add(1, Ordering::Relaxed);
            told = connection.call(&head, &lines, &text);
        }
        let due = if method == "POST" { 201 } else { 200 };
        match told {
            Ok(answer) if answer.status == due => Some(answer),
            told => {
                let mut wrong = self.wrong.lock().expect("no user failed");
                wrong.push(format!("{head}: {told:?}"));
                None
            }
        }
    }

    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Reads every key through a node in strict mode. Each key must hold its last acknowledged
    /// value, or a later value whose write had an unknown outcome.
    pub fn check(&self, node: &str) {
        let client = Client::new();
        let all = self.acknowledged.lock().expect("no user failed");
        assert!(
            all.len() > 10,
            "too little load to prove anything: {}",
            all.len()
        );
        for (key, may_hold) in all.iter() {
            let read = client.get(&format!("http://{node}/v1/{key}?mode=strict"));
            let held = read.values();
            let known = held.iter().all(|value| may_hold.contains(value));
            assert!(
                read.status == 200 && !held.is_empty() && known,
                "{key} may hold {may_hold:?}: {read:?}"
            );
        }
    }
}

/// Numbers the rounds of a client until the flag is set, and pauses before each.
pub fn paced(stop: &AtomicBool) -> impl Iterator<Item = usize> {
    (0..).take_while(|_| {
        pace();
        !stop.load(Ordering::Relaxed)
    })
}

/// Sets a stop flag when dropped, so background work stops however the test ends.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
