//! Clients that compete for a few keys, to detect a lost update or a second winner.
//!
//! Each successful operation takes the next number of a series. After a lost update, or with two holders of a lock, a
//! number is taken twice. A command that is applied but not answered leaves a gap in the series.
//!
//! The Redis clients use strong keys, and get no error. The HTTP clients race each other's conditions on ordinary keys,
//! so their writes may end as unknown (P19), but at most one of them wins each number (P14).

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use serde_json::{Value, json};

use super::SOON;
use crate::support::load::{Stop, paced};
use crate::support::redis::{Frame, RedisConnection, encode};
use crate::support::{Answer, Client, eventually};

const NEXT: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 \
    redis.call('set', KEYS[1], n) return n";

/// Moves an amount between two of its keys, and returns the sum of all.
const TRANSFER: &str = "local sum = 0 for i, key in ipairs(KEYS) do \
    local n = tonumber(redis.call('get', key) or 0) sum = sum + n \
    if i == tonumber(ARGV[1]) then redis.call('set', key, n - 7) end \
    if i == tonumber(ARGV[2]) then redis.call('set', key, n + 7) end end return sum";

/// What a round has taken. A number comes with the name of its series.
enum Draw {
    Nothing,
    Taken(String, i64),
    Unknown(String, i64),
}

type Drawn = Result<Draw, String>;

/// A function that runs one round of a client. Its second argument is the number of the round.
type Contest = fn(&mut Contender, usize) -> Drawn;

const CONTESTS: [(Contest, usize); 6] = [
    (Contender::run_script, 4),
    (Contender::transfer, 3),
    (Contender::take_id, 2),
    (Contender::hold_lock, 2),
    (Contender::put_if_unchanged, 2),
    (Contender::create, 2),
];

/// What all clients have seen.
#[derive(Default)]
pub(super) struct Contenders {
    series: Mutex<BTreeMap<String, Vec<i64>>>,
    unknown: Mutex<BTreeSet<(String, i64)>>,
    errors: Mutex<Vec<String>>,
    rounds: [AtomicUsize; CONTESTS.len()],
}

impl Contenders {
    /// Runs the clients while `act` runs. HTTP clients use the balancer, and Redis clients use Sentinel mode.
    pub(super) fn during(balancer: &str, sentinels: &[String], act: impl FnOnce(&Self)) {
        let (all, is_over) = (Self::default(), AtomicBool::new(false));
        let created = Client::new().post(&format!("http://{balancer}/v1/version"), &json!(0));
        assert_eq!(created.status, 201, "{created:?}");
        std::thread::scope(|scope| {
            let _stop = Stop(&is_over);
            for ((contest, clients), rounds) in CONTESTS.into_iter().zip(&all.rounds) {
                for _ in 0..clients {
                    let (all, is_over) = (&all, &is_over);
                    let mut client = Contender::new(balancer, sentinels);
                    scope.spawn(move || {
                        for round in paced(is_over) {
                            all.note(contest(&mut client, round));
                            rounds.fetch_add(1, SeqCst);
                        }
                    });
                }
            }
            all.after_rounds("the start");
            act(&all);
        });
        let series = all.series.into_inner().unwrap();
        assert_eq!(series.len(), 10, "{:?}", series.keys());
        let unknown = all.unknown.into_inner().unwrap();
        for (name, mut numbers) in series {
            let possible = unknown.iter().filter(|it| it.0 == name).map(|it| it.1);
            let unclaimed = Vec::from_iter(possible.filter(|it| !numbers.contains(it)));
            numbers.extend(unclaimed);
            numbers.sort_unstable();
            let wrong = (1..).zip(&numbers).find(|(due, drawn)| due != *drawn);
            assert_eq!(wrong, None, "{name}, of {}", numbers.len());
        }
    }

    fn note(&self, drawn: Drawn) {
        match drawn {
            Ok(Draw::Nothing) => {}
            Ok(Draw::Taken(name, n)) => {
                self.series.lock().unwrap().entry(name).or_default().push(n);
            }
            Ok(Draw::Unknown(name, n)) => self.unknown.lock().unwrap().extend([(name, n)]),
            Err(error) => self.errors.lock().unwrap().push(error),
        }
    }

    /// Waits until each kind of client has completed over 20 more rounds, and asserts that no client has had an error.
    pub(super) fn after_rounds(&self, step: &str) {
        let before = self.rounds.each_ref().map(|it| it.load(SeqCst));
        eventually(SOON, "all clients go on", || {
            let mut rounds = self.rounds.iter().zip(before);
            rounds.all(|(now, before)| now.load(SeqCst) > before + 20)
        });
        let errors = self.errors.lock().unwrap().clone();
        assert!(errors.is_empty(), "{step}: {errors:#?}");
    }
}

struct Contender {
    http: Client,
    prefix: String,
    sentinels: Vec<String>,
    master: Option<RedisConnection>,
}

impl Contender {
    fn new(balancer: &str, sentinels: &[String]) -> Self {
        Self {
            http: Client::new(),
            prefix: format!("http://{balancer}/v1"),
            sentinels: sentinels.to_vec(),
            master: None,
        }
    }

    /// Like a library in Sentinel mode, it sends a command again if the connection closes before its answer.
    fn ask(&mut self, command: &[&str]) -> Result<Frame, String> {
        let mut reply = None;
        eventually(SOON, "a master answers", || {
            let known = self.master.take();
            self.master = known.or_else(|| self.sentinels.iter().find_map(|it| master_by(it)));
            reply = self.master.as_mut().and_then(|it| exchange(it, command));
            self.master.take_if(|_| reply.is_none());
            reply.is_some()
        });
        let reply = reply.unwrap();
        if reply.is_error() {
            return Err(format!("{}: {}", command[0], reply.text()));
        }
        Ok(reply)
    }

    fn draw(&mut self, series: &str, command: &[&str]) -> Drawn {
        let number = self.ask(command)?.integer();
        Ok(number.map_or(Draw::Nothing, |it| Draw::Taken(series.to_owned(), it)))
    }

    fn run_script(&mut self, round: usize) -> Drawn {
        let key = format!("number:{}", round % 6);
        self.draw(&key, &["EVAL", NEXT, "1", &key])
    }

    fn transfer(&mut self, round: usize) -> Drawn {
        let [from, to] = [round, round + 3].map(|n| (n % 8 + 1).to_string());
        let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
        let command = [&["EVAL", TRANSFER, "8"], &keys[..], &[&from, &to]].concat();
        match self.ask(&command)?.integer() {
            Some(0) => Ok(Draw::Nothing),
            sum => Err(format!("the sum has become {sum:?}")),
        }
    }

    fn take_id(&mut self, _: usize) -> Drawn {
        self.draw("id", &["INCR", "id"])
    }

    fn hold_lock(&mut self, _: usize) -> Drawn {
        if self.ask(&["SET", "lock", "mine", "NX"])?.text() != "+OK\r\n" {
            return Ok(Draw::Nothing);
        }
        let read = self.ask(&["GET", "guarded"])?;
        let digits = String::from_utf8_lossy(read.string().unwrap_or(b"0"));
        let next = digits.parse::<i64>().unwrap() + 1;
        self.ask(&["SET", "guarded", &next.to_string()])?;
        match self.ask(&["DEL", "lock"])?.integer() {
            Some(1) => Ok(Draw::Taken("guarded".to_owned(), next)),
            other => Err(format!("the release of the lock has returned {other:?}")),
        }
    }

    fn put_if_unchanged(&mut self, _: usize) -> Drawn {
        let url = format!("{}/version", self.prefix);
        let read = self.http.get(&url);
        // A write with an unknown outcome may have left a sibling.
        let Some(version) = read.values().iter().filter_map(Value::as_i64).max() else {
            return Err(format!("GET: {read:?}"));
        };
        let next = version + 1;
        let condition = [("if-match", read.header("etag"))];
        let put = self.http.put_with(&url, &json!(next), "latest", &condition);
        match put.status {
            200 => Ok(Draw::Taken("version".to_owned(), next)),
            412 => Ok(Draw::Nothing),
            _ if is_unknown(&put) => Ok(Draw::Unknown("version".to_owned(), next)),
            _ => Err(format!("PUT: {put:?}")),
        }
    }

    fn create(&mut self, round: usize) -> Drawn {
        let seat = i64::try_from(round).unwrap() + 1;
        let url = format!("{}/seat-{seat}", self.prefix);
        let created = self.http.post(&url, &json!("taken"));
        match created.status {
            201 => Ok(Draw::Taken("seat".to_owned(), seat)),
            409 => Ok(Draw::Nothing),
            _ if is_unknown(&created) => Ok(Draw::Unknown("seat".to_owned(), seat)),
            _ => Err(format!("POST: {created:?}")),
        }
    }
}

fn is_unknown(answer: &Answer) -> bool {
    answer.body.contains(r#""outcome":"unknown""#)
}

fn connect(address: &str) -> Option<RedisConnection> {
    let stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(SOON)).unwrap();
    Some(RedisConnection(BufReader::new(stream)))
}

/// `None` if the connection has ended.
fn exchange(connection: &mut RedisConnection, command: &[&str]) -> Option<Frame> {
    connection.0.get_mut().write_all(&encode(command)).ok()?;
    connection.try_receive().ok()
}

fn master_by(sentinel: &str) -> Option<RedisConnection> {
    let question = ["SENTINEL", "get-master-addr-by-name", "m"];
    let named = exchange(&mut connect(sentinel)?, &question)?;
    let parts: Vec<_> = named.items.iter().filter_map(Frame::string).collect();
    connect(&String::from_utf8_lossy(&parts.join(&b':')))
}
