//! The keys that the clients share, and what a client does with one of them in a turn.

use quorate_check::history::ClientOutcome;
use quorate_check::history::strong::{CheckedCondition, FIELDS};
use quorate_check::random::Random;
use tokio::time::sleep;

use super::STRONG_PREFIX;
use super::calls::{COUNT_FIELD, CallReply, ClientCall, HttpCall, RedisCall, StrongCaller};
use super::groups::{GROUPS, GroupCall};

/// A key is replaced by a new one after this many turns, on average.
const TURNS_PER_KEY: usize = 120;

/// One turn in so many reads a key that was replaced.
const RETIRED_EVERY: usize = 25;

/// How long a client keeps a lock before it renews or releases it, in milliseconds.
const HOLD_MS: (usize, usize) = (0, 80);

/// What a key is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyKind {
    Register,
    /// A counter that is sometimes deleted.
    Counter,
    /// A counter that is never deleted, so that its total can be checked across changes of the rule.
    Total,
    /// A hash of about 6 KiB.
    Hash,
    /// Redis and HTTP show the expired siblings of an ordinary key differently, so each has its own locks.
    RedisLock,
    HttpLock,
    /// Several strings, which only a shard changes and reads at one moment.
    Group,
}

const KINDS: [KeyKind; 7] = [
    KeyKind::Register,
    KeyKind::Counter,
    KeyKind::Total,
    KeyKind::Hash,
    KeyKind::RedisLock,
    KeyKind::HttpLock,
    KeyKind::Group,
];

/// For each kind, the number of the key that is in use. Those with lower numbers are only read.
pub(super) struct SharedKeys(Vec<usize>);

/// What a turn does with its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyAge {
    InUse,
    /// This is its last turn, which may delete it.
    Retiring,
    Retired,
}

impl KeyKind {
    fn key(self, number: usize) -> String {
        format!("{STRONG_PREFIX}{self:?}-{number}").to_lowercase()
    }

    /// A read of the whole key.
    pub(super) fn read(self) -> ClientCall {
        match self {
            Self::Hash => ClientCall::Redis(RedisCall::GetFields),
            Self::RedisLock => ClientCall::Redis(RedisCall::Get),
            Self::Group => ClientCall::Group(vec![GroupCall::Get]),
            Self::Register | Self::Counter | Self::Total | Self::HttpLock => {
                ClientCall::Http(HttpCall::Get, false)
            }
        }
    }
}

impl SharedKeys {
    pub(super) fn new(has_groups: bool) -> Self {
        Self(vec![0; KINDS.len() - usize::from(!has_groups)])
    }

    /// The key of the next turn. Registers have the most kinds of requests, and get twice as many turns.
    pub(super) fn pick(&mut self, random: &mut Random) -> (KeyKind, String, KeyAge) {
        let place = random.below(self.0.len() + 1) % self.0.len();
        let Some((kind, number)) = KINDS.into_iter().zip(&mut self.0).nth(place) else {
            return (KeyKind::Register, KeyKind::Register.key(0), KeyAge::Retired);
        };
        if *number > 0 && random.below(RETIRED_EVERY) == 0 {
            return (kind, kind.key(random.below(*number)), KeyAge::Retired);
        }
        let key = kind.key(*number);
        if random.below(TURNS_PER_KEY) > 0 || kind == KeyKind::Group && *number + 1 == GROUPS {
            return (kind, key, KeyAge::InUse);
        }
        *number += 1;
        (kind, key, KeyAge::Retiring)
    }

    /// All keys that were used.
    pub(super) fn all(&self) -> impl Iterator<Item = (String, KeyKind)> {
        let kinds = KINDS.into_iter().zip(self.0.iter().copied());
        kinds.flat_map(|(kind, last)| (0..=last).map(move |number| (kind.key(number), kind)))
    }
}

/// One turn of a client. Its methods return `None` if a request got no answer.
pub(super) struct ClientTurn<'a, 'b> {
    pub(super) caller: &'a mut StrongCaller<'b>,
    pub(super) random: &'a mut Random,
    pub(super) key: &'a str,
    /// Whether the key was known to be strong when the turn began.
    pub(super) is_strong: bool,
}

impl ClientTurn<'_, '_> {
    pub(super) async fn run(mut self, kind: KeyKind, age: KeyAge) -> Option<CallReply> {
        let may_delete = matches!(kind, KeyKind::Register | KeyKind::Counter | KeyKind::Hash);
        match (age, kind) {
            (KeyAge::Retired, _) => self.call(kind.read()).await,
            (KeyAge::Retiring, _) if may_delete && self.random.below(3) > 0 => {
                self.delete(kind).await
            }
            (_, KeyKind::Register) => self.use_register().await,
            (_, KeyKind::Counter | KeyKind::Hash) if self.random.below(30) == 0 => {
                self.delete(kind).await
            }
            (_, KeyKind::Counter | KeyKind::Total) => self.use_counter().await,
            (_, KeyKind::Hash) => self.use_hash().await,
            (_, KeyKind::RedisLock) => self.use_redis_lock().await,
            (_, KeyKind::HttpLock) => self.use_http_lock().await,
            (_, KeyKind::Group) => {
                let calls = GroupCall::some(self.random);
                self.call(ClientCall::Group(calls)).await
            }
        }
    }

    async fn call(&mut self, call: ClientCall) -> Option<CallReply> {
        let reply = self.caller.perform(self.key, call).await;
        (reply.result == ClientOutcome::Ok).then_some(reply)
    }

    async fn redis(&mut self, call: RedisCall) -> Option<CallReply> {
        self.call(ClientCall::Redis(call)).await
    }

    async fn http(&mut self, call: HttpCall) -> Option<CallReply> {
        let requires_rule = self.is_strong && self.random.below(4) == 0;
        self.call(ClientCall::Http(call, requires_rule)).await
    }

    async fn delete(&mut self, kind: KeyKind) -> Option<CallReply> {
        match (kind, self.random.below(2)) {
            (KeyKind::Hash, _) => self.redis(RedisCall::DeleteFields).await,
            (_, 0) => self.redis(RedisCall::Delete).await,
            _ => self.http(HttpCall::Delete(None)).await,
        }
    }

    async fn use_register(&mut self) -> Option<CallReply> {
        match self.random.below(12) {
            0 | 1 => self.redis(RedisCall::Get).await,
            2 => self.http(HttpCall::Get).await,
            3 | 4 => self.redis(RedisCall::Set).await,
            5 => self.http(HttpCall::Put).await,
            6 => self.delete(KeyKind::Register).await,
            7 => self.redis(RedisCall::Create).await,
            8 | 9 => match self.redis(RedisCall::Get).await?.value {
                Some(seen) => self.redis(RedisCall::Swap(seen)).await,
                None => self.redis(RedisCall::Create).await,
            },
            _ => {
                let read = self.http(HttpCall::Get).await?;
                // On an ordinary key a clock is no condition, and would leave siblings without any fault.
                let uses_clock = self.is_strong && self.random.below(2) == 0;
                let write = match (read.value, read.clock, read.etag) {
                    (Some(seen), Some(clock), _) if uses_clock => {
                        HttpCall::Replace(CheckedCondition::Covers(seen), clock)
                    }
                    (Some(seen), _, Some(etag)) => {
                        HttpCall::Replace(CheckedCondition::Is(seen), etag)
                    }
                    _ => HttpCall::Create,
                };
                self.http(write).await
            }
        }
    }

    async fn use_counter(&mut self) -> Option<CallReply> {
        match self.random.below(8) {
            0 => self.redis(RedisCall::Get).await,
            1 => self.http(HttpCall::Get).await,
            2 | 3 => self.http(HttpCall::Increment).await,
            _ => self.redis(RedisCall::Increment).await,
        }
    }

    async fn use_hash(&mut self) -> Option<CallReply> {
        let field = self.random.below(COUNT_FIELD);
        let call = match self.random.below(14) {
            0 => return self.http(HttpCall::GetFields).await,
            1 | 2 => RedisCall::GetFields,
            3 | 4 => RedisCall::GetField(self.random.below(FIELDS)),
            5 | 6 => RedisCall::SetFields((0..COUNT_FIELD).collect()),
            7 => RedisCall::DeleteField(field),
            8..11 => RedisCall::IncrementField,
            _ => RedisCall::SetFields(vec![field]),
        };
        self.redis(call).await
    }

    /// Takes the lock, may renew it, and releases it or leaves it to expire.
    async fn use_redis_lock(&mut self) -> Option<CallReply> {
        if self.random.below(3) == 0 {
            return self.redis(RedisCall::Get).await;
        }
        let taken = self.redis(RedisCall::Lock).await?;
        let Some(value) = taken.value else {
            return Some(taken);
        };
        sleep(self.random.millis(HOLD_MS)).await;
        if self.random.below(3) == 0 {
            self.redis(RedisCall::Renew(value)).await?;
        }
        match self.random.below(8) {
            0 => Some(taken),
            _ => self.redis(RedisCall::Unlock(value)).await,
        }
    }

    async fn use_http_lock(&mut self) -> Option<CallReply> {
        if self.random.below(3) == 0 {
            return self.http(HttpCall::Get).await;
        }
        let taken = self.http(HttpCall::Lock).await?;
        match taken.value.zip(taken.etag.clone()) {
            Some(held) if self.random.below(8) > 0 => {
                sleep(self.random.millis(HOLD_MS)).await;
                self.http(HttpCall::Delete(Some(held))).await
            }
            Some(_) | None => Some(taken),
        }
    }
}
