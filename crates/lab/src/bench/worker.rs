//! One connection of a benchmark, and the keys that only it writes: the clock of a key's last
//! answer is then always the newest, and no siblings pile up. Only writes without a clock
//! share keys.

use std::borrow::Cow;
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use quorate_check::random::Random;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

use super::tally::Tally;
use super::{BenchOp, BenchOptions};
use crate::client::connection::Broken;
use crate::client::{Answer, Client, Request};

/// A pause after a connection failed, so that a node that is down is not hammered.
const AFTER_FAILURE: Duration = Duration::from_millis(50);

/// The error name for a failed connection.
pub(super) const CANNOT_CONNECT: &str = "cannot connect";

/// One key.
struct BenchKey {
    path: String,
    /// Of its last answer; empty when that has to be read first.
    clock: String,
}

/// One connection.
pub(super) struct Worker {
    options: Rc<BenchOptions>,
    /// Which of the connections this is.
    place: usize,
    slots: Vec<BenchKey>,
    client: Client,
    /// How many connections it has given up.
    failures: usize,
    /// Time between two operations; `None` for one after the other.
    every: Option<Duration>,
    random: Random,
    tally: Rc<RefCell<Tally>>,
}

/// The fields of an answer that the benchmark uses.
#[derive(Deserialize)]
struct BenchAnswer<'a> {
    #[serde(borrow)]
    clock: Cow<'a, str>,
    #[serde(default)]
    siblings: u64,
}

/// The answer to an addition.
#[derive(Deserialize)]
struct SumAnswer {
    value: [i64; 1],
}

impl Worker {
    pub(super) fn new(options: Rc<BenchOptions>, place: usize, tally: Rc<RefCell<Tally>>) -> Self {
        let route = if options.op == BenchOp::Kv {
            "kv"
        } else {
            "v1"
        };
        let slot = |key: &str| BenchKey {
            path: format!("/{route}/{key}"),
            clock: String::new(),
        };
        let of = options.connections.get();
        let own = (place % options.keys..options.keys.get()).step_by(of);
        Self {
            slots: match options.op.only_key() {
                Some(key) => vec![slot(key)],
                None => own.map(|n| slot(&format!("bench-{n:08}"))).collect(),
            },
            client: Client::new(endpoint(&options, place)).with(&options.credentials),
            failures: 0,
            every: (options.rate).map(|rate| Duration::from_secs(1) * int(of) / rate.get()),
            random: Random::new(place as u64),
            options,
            place,
            tally,
        }
    }

    /// Writes every key once.
    pub(super) async fn preload(mut self) -> Self {
        for at in 0..self.slots.len() {
            let written = match self.options.op {
                BenchOp::Put | BenchOp::Get | BenchOp::Mixed | BenchOp::List => self.put(at).await,
                BenchOp::Kv => self.put_plain(at).await,
                BenchOp::Insert if self.place == 0 => self.fill_set().await,
                BenchOp::Add | BenchOp::Insert => break,
            };
            if let Err(error) = written {
                self.tally.borrow_mut().error(None, error);
            }
        }
        self
    }

    /// Operates until the end. What is due before `begin` is not counted.
    pub(super) async fn run(mut self, begin: Instant, end: Instant) {
        let gap = self.every.unwrap_or_default();
        // The connections' first operations are spread over one gap.
        let mut due = Instant::now() + gap * int(self.place) / int(self.options.connections.get());
        loop {
            // Even a time that has passed is waited for until the clock's next millisecond.
            if self.every.is_some() {
                sleep_until(due).await;
            }
            let now = Instant::now();
            if self.every.is_none() {
                due = now;
            }
            if now >= end {
                return self.give_up(due, end);
            }
            self.operate(due, begin).await;
            due += gap;
        }
    }

    /// Counts the operations that were overdue at the end.
    fn give_up(&self, due: Instant, end: Instant) {
        if let Some(every) = self.every.filter(|_| due < end) {
            let late = (end - due).as_nanos() / every.as_nanos().max(1);
            let count = u64::try_from(late).unwrap_or(u64::MAX).saturating_add(1);
            self.tally.borrow_mut().unsent(count);
        }
    }

    async fn operate(&mut self, from: Instant, begin: Instant) {
        let at = self.random.below(self.slots.len());
        let mut op = self.options.op;
        if op == BenchOp::Mixed && self.random.below(2) == 0 {
            op = BenchOp::Put;
        }
        let result = match op {
            BenchOp::Put => self.put(at).await,
            BenchOp::Get | BenchOp::Mixed => self.get(at).await,
            BenchOp::List => self.list(at).await,
            BenchOp::Kv => self.put_plain(at).await,
            BenchOp::Add => self.add().await,
            BenchOp::Insert => {
                let member = self.random.below(self.options.members.get());
                self.insert(member..member + 1).await
            }
        };
        let due = from.checked_duration_since(begin);
        let mut tally = self.tally.borrow_mut();
        match (result, due) {
            (Ok(aside), Some(due)) => tally.success(op, due, from.elapsed().saturating_sub(aside)),
            (Ok(_), None) => {}
            (Err(error), due) => tally.error(due, error),
        }
    }

    async fn get(&mut self, at: usize) -> Result<Duration, String> {
        match self.exchange(at, "GET", None).await? {
            200 => Ok(Duration::ZERO),
            // It has expired.
            404 if self.options.ttl.is_some() => Ok(Duration::ZERO),
            other => Err(other.to_string()),
        }
    }

    /// Asks for the keys behind this one.
    async fn list(&mut self, at: usize) -> Result<Duration, String> {
        let key = self
            .slots
            .get(at)
            .and_then(|slot| slot.path.rsplit('/').next());
        let after = key.unwrap_or_default();
        let page = Request::get(format!("/v1/?prefix=bench-&limit=100&after={after}"));
        match self.ask(&page).await?.status {
            200 => Ok(Duration::ZERO),
            other => Err(other.to_string()),
        }
    }

    /// Writes a key, and gives the time that went into reading its clock first, if that was needed:
    /// it is not part of the write.
    async fn put(&mut self, at: usize) -> Result<Duration, String> {
        let mut aside = Duration::ZERO;
        if self.slots.get(at).is_none_or(|slot| slot.clock.is_empty()) {
            let begin = Instant::now();
            let status = self.exchange(at, "GET", None).await?;
            if !matches!(status, 200 | 404) {
                return Err(status.to_string());
            }
            aside = begin.elapsed();
        }
        let clock = self.slots.get(at).map_or("", |slot| slot.clock.as_str());
        let mut body = b"{\"value\":".to_vec();
        self.random.json_string(self.options.value_size, &mut body);
        body.extend_from_slice(format!(",\"clock\":\"{clock}\"}}").as_bytes());
        match self.exchange(at, "PUT", Some(body)).await? {
            200 => Ok(aside),
            other => Err(other.to_string()),
        }
    }

    async fn put_plain(&mut self, at: usize) -> Result<Duration, String> {
        let mut body = Vec::new();
        self.random.json_string(self.options.value_size, &mut body);
        let request = self.request(at, "PUT", Some(body));
        self.ask(&request).await.and_then(accepted)?;
        Ok(Duration::ZERO)
    }

    async fn add(&mut self) -> Result<Duration, String> {
        let answer = self.change(&json!({"add": 1})).await?;
        let SumAnswer { value: [sum] } =
            serde_json::from_slice(&answer.body).map_err(|_no_sum| "no sum in the answer")?;
        self.tally.borrow_mut().sum(sum);
        Ok(Duration::ZERO)
    }

    /// Replaces the set of an earlier run by one of the size to measure.
    async fn fill_set(&mut self) -> Result<Duration, String> {
        let deleted = self.ask(&self.request(0, "DELETE", None)).await?;
        if deleted.status != 404 {
            accepted(deleted)?;
        }
        self.insert(0..self.options.members.get()).await
    }

    async fn insert(&mut self, numbers: Range<usize>) -> Result<Duration, String> {
        let members: Vec<String> = numbers.map(|n| format!("member-{n:08}")).collect();
        self.change(&json!({"insert": members})).await?;
        Ok(Duration::ZERO)
    }

    /// Changes the only key.
    async fn change(&mut self, change: &Value) -> Result<Answer, String> {
        let request = self.request(0, "PATCH", Some(change.to_string().into_bytes()));
        self.ask(&request).await.and_then(accepted)
    }

    fn request(&self, at: usize, method: &'static str, body: Option<Vec<u8>>) -> Request {
        let path = self.slots.get(at).map_or("", |slot| slot.path.as_str());
        Request {
            method,
            path: match self.options.ttl.filter(|_| body.is_some()) {
                Some(seconds) => format!("{path}?ttl={seconds}"),
                None => path.to_owned(),
            },
            fields: String::new(),
            body,
        }
    }

    /// One request. Afterwards the slot has the answer's clock, or none if a write may have been
    /// done whose clock we do not have.
    async fn exchange(
        &mut self,
        at: usize,
        method: &'static str,
        body: Option<Vec<u8>>,
    ) -> Result<u16, String> {
        const NO_CLOCK: &str = "no clock in the answer";
        let slot = self.slots.get_mut(at).ok_or(NO_CLOCK)?;
        if body.is_some() {
            slot.clock.clear();
        }
        let answer = self.ask(&self.request(at, method, body)).await?;
        let slot = self.slots.get_mut(at).ok_or(NO_CLOCK)?;
        if matches!(answer.status, 200 | 404) {
            let seen: BenchAnswer<'_> =
                serde_json::from_slice(&answer.body).map_err(|_not_an_answer| NO_CLOCK)?;
            slot.clock.clear();
            if seen.siblings <= 1 {
                slot.clock.push_str(&seen.clock);
            }
        }
        Ok(answer.status)
    }

    /// Asks the node of this connection; after a failure it goes to the next one.
    async fn ask(&mut self, request: &Request) -> Result<Answer, String> {
        let asked = self.client.ask(request, self.options.timeout).await;
        let Err(broken) = asked else {
            return asked.map_err(|broken| describe(&broken).to_owned());
        };
        self.failures += 1;
        let next = endpoint(&self.options, self.place + self.failures);
        self.client = Client::new(next).with(&self.options.credentials);
        sleep(AFTER_FAILURE).await;
        Err(describe(&broken).to_owned())
    }
}

/// Turns an error answer into its status.
fn accepted(answer: Answer) -> Result<Answer, String> {
    if answer.is_success() {
        Ok(answer)
    } else {
        Err(answer.status.to_string())
    }
}

fn int(connections: usize) -> u32 {
    u32::try_from(connections).unwrap_or(u32::MAX)
}

fn endpoint(options: &BenchOptions, n: usize) -> &str {
    let place = n % options.endpoints.len().max(1);
    options.endpoints.get(place).map_or("", String::as_str)
}

fn describe(broken: &Broken) -> &'static str {
    match broken {
        Broken::Connect(_) => CANNOT_CONNECT,
        Broken::TimedOut => "no answer in time",
        Broken::Io(_) | Broken::Closed => "connection lost",
        Broken::Malformed(_) => "not HTTP",
    }
}
