//! Clients that move money between the accounts of a bank, and audit it (P21).
//!
//! An account is a hash. A write adds 1 or −1 to a new field, whose name is the id of its request. So a read shows which
//! writes it follows, and how often each was applied. The first account of a bank is large, and the last one is renamed
//! to and fro.

use std::cell::RefCell;
use std::collections::BTreeMap;

use quorate_check::history::strong::{CheckedAction, CheckedRequest, CheckedTransaction};
use quorate_check::history::{ClientOutcome, HistoryLine};
use quorate_check::random::Random;

use super::STRONG_PREFIX;
use crate::client::redis::RedisValue;
use crate::verify::recorder::Recorder;
use crate::verify::redis::{NoRedisAnswer, PREFIX, RedisCaller, Words, is_refusal};

/// A new bank replaces the last one after this many turns. That bounds the replies and the work of the checker.
const TURNS_PER_BANK: usize = 80;

/// The accounts that keep their names.
const FIXED: usize = 4;

/// The end of the second name of the moving account.
const MOVED: &str = "-moved";

/// The field that makes an account large, and its size.
const PADDING: (&str, usize) = ("padding", 9000);

/// Runs the commands in its argument. A write goes to the second name of its account if that is among the keys read,
/// and exists.
const SCRIPT: &str = "local results, found = {}, {} \
    for at, words in ipairs(cjson.decode(ARGV[1])) do \
    if words[1] == 'HINCRBY' and found[words[2] .. '-moved'] then words[2] = words[2] .. '-moved' end \
    results[at] = redis.call(unpack(words)) \
    if words[1] == 'HGETALL' and #results[at] > 0 then found[words[2]] = true end \
    end return results";

/// How a turn sends its commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BankCall {
    /// One command on one key.
    Plain,
    /// With the most keys that it declares.
    Script(usize),
    Multi,
    /// The reads come between `WATCH` and `MULTI`.
    Watch,
    /// With whether it gives the moving account its first name again.
    Rename(bool),
}

/// What a turn does. The accounts are numbered, and [`FIXED`] is the moving one.
pub(super) struct BankPlan {
    bank: usize,
    /// The period of the rule. Each has its own moving account, since an ordinary `RENAME` can leave two copies.
    period: usize,
    call: BankCall,
    reads: Vec<usize>,
    /// The first one is debited, and the second one credited.
    writes: Vec<usize>,
    /// Whether it also makes the account that it writes large.
    pads: bool,
}

impl BankPlan {
    /// The plan of the turn with this number among those of all clients.
    pub(super) fn of_turn(turn: usize, period: usize, random: &mut Random) -> Self {
        let script = BankCall::Script(match random.below(4) {
            few @ 0..2 => few,
            _ => usize::MAX,
        });
        let any = match random.below(4) {
            0 => BankCall::Multi,
            1 => BankCall::Watch,
            _ => script,
        };
        let one = random.below(FIXED);
        let other = (one + 1 + random.below(FIXED - 1)) % FIXED;
        let pads = turn.is_multiple_of(TURNS_PER_BANK);
        let (call, reads, writes) = match random.below(20) {
            _ if pads => (BankCall::Multi, vec![], vec![0]),
            0..4 => (any, vec![one, other], vec![one, other]),
            4 => (script, vec![], vec![one, other]),
            5 => (BankCall::Multi, vec![], vec![one, other]),
            6 | 7 => (script, vec![FIXED], vec![one, FIXED]),
            // Each of a pair reads what the other writes.
            8..12 => (any, vec![1 + one % 2], vec![2 - one % 2]),
            12 | 13 => (any, (0..=FIXED).collect(), vec![]),
            14..17 => (BankCall::Plain, vec![one], vec![]),
            17 => (BankCall::Plain, vec![], vec![one]),
            _ => (BankCall::Rename(one.is_multiple_of(2)), vec![], vec![]),
        };
        Self {
            bank: turn / TURNS_PER_BANK,
            period,
            call,
            reads,
            writes,
            pads,
        }
    }

    /// An audit of each bank that so many turns have used. Unlike a script, it also runs on ordinary keys.
    pub(super) fn audits(turns: usize, period: usize) -> impl Iterator<Item = Self> {
        (0..turns.div_ceil(TURNS_PER_BANK)).map(move |bank| Self {
            bank,
            period,
            call: BankCall::Multi,
            reads: (0..=FIXED).collect(),
            writes: Vec::new(),
            pads: false,
        })
    }

    pub(super) fn bank(&self) -> String {
        format!("{STRONG_PREFIX}bank-{}", self.bank)
    }

    fn account(&self, number: usize) -> String {
        match number {
            FIXED => format!("{}-moving-{}", self.bank(), self.period),
            _ => format!("{}-{number}", self.bank()),
        }
    }

    /// The key of an account in Redis.
    fn key(&self, number: usize) -> String {
        self.account(number).trim_start_matches(PREFIX).to_owned()
    }

    /// Each key that it reads, with its account.
    fn read_keys(&self) -> impl Iterator<Item = (usize, String)> {
        self.reads.iter().flat_map(|&number| {
            let second = (number == FIXED).then(|| self.key(number) + MOVED);
            let keys = std::iter::once(self.key(number)).chain(second);
            keys.map(move |key| (number, key))
        })
    }

    /// All that the client sends, in one piece.
    fn commands(&self, id: u64, random: &mut Random) -> Vec<Words> {
        let words = |line: &str| -> Words { line.split(' ').map(str::to_owned).collect() };
        let reads = self.read_keys();
        let reads: Vec<Words> = reads
            .map(|it| words(&format!("HGETALL {}", it.1)))
            .collect();
        let mut writes = Vec::new();
        for (number, amount) in self.writes.iter().zip([-1, 1]) {
            let (key, (field, bytes)) = (self.key(*number), PADDING);
            writes.push(words(&format!("HINCRBY {key} {id} {amount}")));
            if self.pads {
                writes.push(words(&format!("HSET {key} {field} {}", ".".repeat(bytes))));
            }
        }
        let (multi, exec) = (vec![words("MULTI")], vec![words("EXEC")]);
        match self.call {
            BankCall::Plain => [reads, writes].concat(),
            BankCall::Multi => [multi, reads, writes, exec].concat(),
            BankCall::Watch => {
                let keys: Words = self.read_keys().map(|it| it.1).collect();
                let watch = vec![words(&format!("WATCH {}", keys.join(" ")))];
                [watch, reads, multi, writes, exec].concat()
            }
            BankCall::Script(declared) => {
                let commands = [reads, writes].concat();
                let mut keys: Words = commands
                    .iter()
                    .filter_map(|it| it.get(1).cloned())
                    .collect();
                keys.sort_unstable();
                keys.dedup();
                let first = random.below(keys.len());
                keys.rotate_left(first);
                keys.truncate(declared);
                let start = vec!["EVAL".to_owned(), SCRIPT.to_owned(), keys.len().to_string()];
                vec![[start, keys, vec![serde_json::json!(commands).to_string()]].concat()]
            }
            BankCall::Rename(is_back) => {
                let mut keys = [self.key(FIXED), self.key(FIXED) + MOVED];
                keys.rotate_left(is_back.into());
                vec![words(&format!("RENAME {}", keys.join(" ")))]
            }
        }
    }

    /// The results of the reads, followed by others; `None` if a watched key had changed, or the key to rename is absent.
    fn results(
        &self,
        mut replies: Vec<RedisValue>,
    ) -> Result<Option<Vec<RedisValue>>, NoRedisAnswer> {
        let last = match replies.pop() {
            Some(RedisValue::Error(text)) if text == "ERR no such key" => return Ok(None),
            Some(RedisValue::Error(text)) => {
                let refusals = ["UNSUPPORTED", "EXECABORT"];
                let outcome = if is_refusal(&text) || refusals.iter().any(|it| text.starts_with(it))
                {
                    ClientOutcome::Fail
                } else {
                    ClientOutcome::Info
                };
                return Err(NoRedisAnswer { outcome, text });
            }
            Some(RedisValue::Null) | None => return Ok(None),
            Some(RedisValue::Array(results)) if self.call != BankCall::Plain => results,
            Some(other) => vec![other],
        };
        // An error inside the reply of `EXEC`, or before it, leaves open what the other commands did.
        for reply in replies.iter().chain(&last) {
            if let RedisValue::Error(text) = reply {
                let (outcome, text) = (ClientOutcome::Info, text.clone());
                return Err(NoRedisAnswer { outcome, text });
            }
        }
        Ok(Some(match self.call {
            BankCall::Watch => replies.into_iter().skip(1).collect(),
            BankCall::Plain | BankCall::Script(_) | BankCall::Multi | BankCall::Rename(_) => last,
        }))
    }
}

/// One client's connection to its node.
pub(super) struct BankCaller<'a> {
    pub(super) recorder: &'a RefCell<Recorder>,
    pub(super) session: u32,
    pub(super) random: Random,
    pub(super) redis: RedisCaller,
}

impl BankCaller<'_> {
    /// Sends the request once, and records it. Returns whether it was answered.
    pub(super) async fn perform(&mut self, endpoint: &str, plan: &BankPlan) -> bool {
        let id = self.recorder.borrow_mut().next_id();
        let commands = plan.commands(id, &mut self.random);
        let command = commands.first().and_then(|it| it.first());
        let only_reads = plan.writes.is_empty() && !plan.reads.is_empty();
        let mut request = CheckedRequest {
            id,
            session: self.session,
            endpoint: endpoint.to_owned(),
            key: plan.bank(),
            command: command.cloned().unwrap_or_default(),
            action: if only_reads {
                CheckedAction::Read
            } else {
                CheckedAction::Write
            },
            invoked: self.recorder.borrow().now(),
            result: ClientOutcome::Ok,
            answer: "OK".to_owned(),
            ..CheckedRequest::default()
        };
        let replies = self.redis.exchange(endpoint, &commands).await;
        request.completed = self.recorder.borrow().now();
        let mut reads: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        match replies.and_then(|replies| plan.results(replies)) {
            Ok(Some(results)) => {
                for ((number, _), result) in plan.read_keys().zip(&results) {
                    let shown = reads.entry(plan.account(number)).or_default();
                    shown.extend(entries(result));
                }
            }
            Ok(None) => request.refused = true,
            Err(NoRedisAnswer { text, .. }) if only_reads => {
                (request.result, request.answer) = (ClientOutcome::Fail, text);
            }
            Err(NoRedisAnswer { outcome, text }) => {
                (request.result, request.answer) = (outcome, text);
            }
        }
        let is_answered = request.result == ClientOutcome::Ok;
        let line = HistoryLine::Transaction(CheckedTransaction {
            request,
            reads,
            writes: plan.writes.iter().map(|it| plan.account(*it)).collect(),
        });
        self.recorder.borrow_mut().record(line);
        is_answered
    }
}

/// The ids in the result of `HGETALL`. An id appears twice unless its amount is 1 or −1. No request has the id 0.
fn entries(result: &RedisValue) -> Vec<u64> {
    let RedisValue::Array(items) = result else {
        return vec![0];
    };
    let mut ids = Vec::new();
    for pair in items.chunks(2) {
        match pair {
            [RedisValue::Bulk(field), _] if field == PADDING.0 => {}
            [RedisValue::Bulk(field), RedisValue::Bulk(amount)] => {
                let id: u64 = String::from_utf8_lossy(field).parse().unwrap_or(0);
                ids.push(id);
                ids.extend((amount != "1" && amount != "-1").then_some(id));
            }
            _ => ids.push(0),
        }
    }
    ids
}
