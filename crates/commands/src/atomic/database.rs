//! [`AtomicKeys`] as the engine of the handlers. Each of its futures is ready when it is first polled.

use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::future::ready;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::keyspace::GrantedKeys;
use super::{AtomicKeys, AtomicOutcome, CommandOrigin};
use crate::arguments::{
    DATABASES, KeyArguments, NO_ENTRIES, Parsed, SYNTAX, content, count, fixed,
};
use crate::clock::monotonic;
use crate::data::pops::move_now;
use crate::dynamo::command::{CommandError, KeyCommand, Returned};
use crate::engine::{BlockedCommand, EngineCall, KeyAccess, KeyEngine, ScanOptions};
use crate::grants::{TRACKING_CHANNEL, TRACKING_ONLY, check_key, check_message};
use crate::limits::REDIS_BUFFER_BYTES;
use crate::reply::RespReply;
use crate::row::{CommandRun, NodeCommand, RespCommand, Translation};
use crate::security::tokens::Grant;

const TOO_LARGE: RespReply = fixed("UNSUPPORTED value too large: a string has at most 64 MiB");

/// What all parts of one command or script share.
pub(super) struct AtomicRequest {
    pub(super) keys: Rc<dyn AtomicKeys>,
    pub(super) origin: CommandOrigin,
    /// The time that it may take, and the deadline once a part of it has asked for that.
    time: (Duration, OnceCell<Instant>),
    /// The key whose write has ended the command's wait.
    written: Option<Bytes>,
    seeds: RefCell<fastrand::Rng>,
    /// The refusal that undoes a command on several keys, whatever its handler makes of it.
    refusal: Cell<Option<RespReply>>,
    /// Set if a blocking command has found nothing.
    pub(super) waits: Cell<Option<AtomicOutcome>>,
}

/// A request's access to one database.
#[derive(Clone)]
pub(super) struct AtomicDatabase {
    pub(super) request: Rc<AtomicRequest>,
    number: u8,
}

impl AtomicRequest {
    pub(super) fn deadline(&self) -> Instant {
        let (time, deadline) = &self.time;
        *deadline.get_or_init(|| monotonic() + *time)
    }
}

/// Runs a command on one key in the origin's database.
pub(super) fn run_on_key(
    keys: &dyn AtomicKeys,
    origin: &CommandOrigin,
    (command, translate): (&RespCommand, Translation),
    words: &[Bytes],
    seed: u64,
) -> Parsed<RespReply> {
    let (key, rest) = command.key_and_rest(words)?;
    let check = |grant| check_key(origin.caller.as_deref(), origin.database, key, grant);
    let grant = command.grant.unwrap_or(Grant::Read);
    check(grant)?;
    let translated = translate(KeyArguments {
        name: command.name,
        words,
        rest,
        now: &|| keys.now(),
        seed,
    })?;
    let asked = &translated.command;
    if origin.caller.is_some() {
        match (grant, asked.writes()) {
            (Grant::Read, false) => {}
            (Grant::Write, true) if !asked.reveals() => {}
            (_, false) => check(Grant::Read)?,
            (_, true) => check(Grant::Read).and_then(|()| check(Grant::Write))?,
        }
    }
    let returned = stored(keys.run(origin.database, key, asked))?;
    (translated.answer)(returned)
}

/// Makes an error of a refusal that undoes the request. The usual text of `TooLarge` names the limits of the ring.
fn stored(returned: Returned) -> Parsed<Returned> {
    let Returned::Refused(why) = &returned else {
        return Ok(returned);
    };
    let error = if *why == CommandError::TooLarge {
        TOO_LARGE
    } else {
        why.clone().into()
    };
    if error.is_unsupported() {
        return Err(error);
    }
    Ok(returned)
}

impl AtomicDatabase {
    pub(super) fn new(
        keys: &Rc<dyn AtomicKeys>,
        origin: &CommandOrigin,
        time: Duration,
        written: Option<Bytes>,
    ) -> Self {
        let request = AtomicRequest {
            keys: keys.clone(),
            origin: origin.clone(),
            time: (time, OnceCell::new()),
            written,
            seeds: fastrand::Rng::with_seed(origin.seed).into(),
            refusal: Cell::new(None),
            waits: Cell::new(None),
        };
        Self {
            request: request.into(),
            number: origin.database,
        }
    }

    /// Runs any command but a script.
    pub(super) fn execute(&self, command: &RespCommand, words: Vec<Bytes>) -> RespReply {
        let AtomicRequest { keys, origin, .. } = &*self.request;
        let reply = match command.run_for(&words) {
            CommandRun::Key(translate) => run_on_key(
                &**keys,
                origin,
                (command, translate),
                &words,
                self.next_seed(),
            )
            .into(),
            CommandRun::Keys(run) => {
                let reply = run(self.access(), words).now_or_never();
                self.request.refusal.take().or(reply).map(Ok)
            }
            CommandRun::Node(NodeCommand::Publish) => self.publish(command, &words).into(),
            CommandRun::Node(_) | CommandRun::Script | CommandRun::Connection => None,
        };
        let name = command.name;
        let refusal = || RespReply::error(format!("UNSUPPORTED '{name}' cannot run atomically"));
        reply.map_or_else(refusal, |reply| reply.unwrap_or_else(|error| error))
    }

    fn publish(&self, command: &RespCommand, words: &[Bytes]) -> Parsed<RespReply> {
        let [_, channel, message] = words else {
            return Err(SYNTAX);
        };
        let caller = self.request.origin.caller.as_ref();
        check_message(caller, channel, message, REDIS_BUFFER_BYTES)?;
        let is_sharded = command.name == "spublish";
        // The channel of one client continues with a zero byte.
        let rest = channel.strip_prefix(TRACKING_CHANNEL.as_bytes());
        if !is_sharded && matches!(rest, Some([] | [0, ..])) {
            return Err(TRACKING_ONLY);
        }
        Ok(count(
            self.request.keys.publish(is_sharded, channel, message),
        ))
    }

    fn access(&self) -> KeyAccess {
        Rc::new(self.clone())
    }

    fn run_one(&self, key: &[u8], command: &KeyCommand) -> Parsed<Returned> {
        let grant = if command.writes() {
            Grant::Write
        } else {
            Grant::Read
        };
        self.check(key, grant)?;
        stored(self.request.keys.run(self.number, key, command))
            .inspect_err(|why| self.request.refusal.set(Some(why.clone())))
    }

    fn rename_now(&self, from: &[u8], to: &[u8], replaces: bool) -> Parsed<bool> {
        let exists = |key| {
            Parsed::Ok(content(self.request.keys.run(self.number, key, &NO_ENTRIES))?.is_some())
        };
        self.check(from, Grant::Read)?;
        if !exists(from)? {
            return Err(CommandError::NoKey.into());
        } else if from == to || !replaces && exists(to)? {
            return Ok(false);
        }
        self.request.keys.rename(self.number, from, to)?;
        Ok(true)
    }

    fn granted(&self, database: u8, grant: Grant) -> Parsed<GrantedKeys<'_>> {
        let request = &*self.request;
        let caller = request.origin.caller.as_deref();
        GrantedKeys::new(
            &*request.keys,
            database,
            (caller, grant),
            request.deadline(),
        )
    }

    fn flush_now(&self, is_all: bool) -> Parsed<()> {
        if !is_all {
            return self.granted(self.number, Grant::Write)?.flush();
        }
        let all = (0..DATABASES).map(|it| self.granted(it, Grant::Write));
        let (granted, refused): (Vec<_>, Vec<_>) = all.partition(Result::is_ok);
        let all = if granted.is_empty() { refused } else { granted };
        all.into_iter().try_for_each(|keys| keys?.flush())
    }
}

impl KeyEngine for AtomicDatabase {
    fn database(&self) -> u8 {
        self.number
    }

    fn in_database(&self, number: u8) -> KeyAccess {
        let request = self.request.clone();
        Rc::new(Self { request, number })
    }

    fn next_seed(&self) -> u64 {
        self.request.seeds.borrow_mut().u64(..)
    }

    fn check(&self, key: &[u8], grant: Grant) -> Parsed<()> {
        check_key(
            self.request.origin.caller.as_deref(),
            self.number,
            key,
            grant,
        )
    }

    fn check_string(&self, bytes: usize) -> Parsed<()> {
        self.check_answer(bytes, TOO_LARGE)
    }

    fn check_answer(&self, bytes: usize, too_large: RespReply) -> Parsed<()> {
        (bytes <= REDIS_BUFFER_BYTES).then_some(()).ok_or(too_large)
    }

    fn check_stream(&self, _: &[u8]) -> Parsed<()> {
        Ok(())
    }

    fn check_move(&self, _: &[u8], _: &[u8]) -> Parsed<()> {
        Ok(())
    }

    fn run<'a>(
        &'a self,
        key: &'a [u8],
        commands: &'a [KeyCommand],
    ) -> EngineCall<'a, Vec<Returned>> {
        Box::pin(ready(
            commands.iter().map(|it| self.run_one(key, it)).collect(),
        ))
    }

    fn run_job(&self, _: usize, job: Box<dyn FnOnce() + Send>) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { job() })
    }

    fn for_move(&self, from: &[u8], to: &[u8]) -> Parsed<KeyAccess> {
        self.request.keys.expect_move(self.number, from, to);
        Ok(self.access())
    }

    fn rename<'a>(&'a self, from: &'a [u8], to: &'a [u8], replaces: bool) -> EngineCall<'a, bool> {
        Box::pin(ready(self.rename_now(from, to, replaces)))
    }

    fn string_now(&self, key: &Bytes) -> Option<Parsed<Option<Bytes>>> {
        let granted = self.check(key, Grant::Read);
        Some(granted.and_then(|()| Ok(self.request.keys.string(self.number, key)?)))
    }

    fn answers_at_once(&self) -> bool {
        true
    }

    fn reads_ahead(&self) -> bool {
        false
    }

    fn open_pop(&self) -> Parsed<Option<Box<dyn Any>>> {
        Ok(None)
    }

    fn holding(
        &self,
        _: &[u8],
        returned: Returned,
        answer: &dyn Fn(Returned) -> Parsed<RespReply>,
    ) -> Parsed<RespReply> {
        answer(returned)
    }

    fn try_move(&self, words: Vec<Bytes>) -> EngineCall<'_, RespReply> {
        Box::pin(move_now(self.access(), words))
    }

    /// Tries once, and leaves the wait to the caller of the request.
    fn wait_for<'a>(&'a self, command: BlockedCommand<'a>) -> EngineCall<'a, RespReply> {
        Box::pin(async move {
            let written = self.request.written.as_ref();
            let place = command.keys.iter().position(|key| Some(key) == written);
            match (command.attempt)(self.access(), place).await {
                Ok(Some(reply)) => return Ok(reply),
                Err(why) if place.is_none() || !command.kind.ignores(&why) => return Err(why),
                Ok(None) | Err(_) => {}
            }
            self.request.waits.set(Some(AtomicOutcome::Waits {
                keys: command.keys.to_vec(),
                timeout: command.timeout,
                words: (command.words)(),
                on_timeout: RespReply::NullArray,
            }));
            Ok(RespReply::NullArray)
        })
    }

    fn is_resumed(&self) -> bool {
        self.request.written.is_some()
    }

    fn scan<'a>(
        &'a self,
        cursor: u64,
        options: &'a ScanOptions<'a>,
    ) -> EngineCall<'a, (Vec<Bytes>, u64)> {
        Box::pin(async move {
            self.granted(self.number, Grant::Read)?
                .scan(cursor, options)
        })
    }

    fn keys<'a>(&'a self, pattern: &'a [u8]) -> EngineCall<'a, Vec<RespReply>> {
        Box::pin(async { self.granted(self.number, Grant::Read)?.matching(pattern) })
    }

    fn random_key(&self) -> EngineCall<'_, Option<Bytes>> {
        Box::pin(async {
            self.granted(self.number, Grant::Read)?
                .draw(self.next_seed())
        })
    }

    fn count(&self) -> EngineCall<'_, usize> {
        Box::pin(async { self.granted(self.number, Grant::Read)?.count() })
    }

    fn flush(&self, is_all: bool) -> EngineCall<'_, ()> {
        Box::pin(ready(self.flush_now(is_all)))
    }
}
