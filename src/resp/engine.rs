//! The ring as the engine of the commands on several keys.

use std::any::Any;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::commands::keyspace;
use super::database::Database;
use crate::actors::view::off_worker::{are_many, off_worker};
use crate::commands::arguments::Parsed;
use crate::commands::data::rename_by_copy;
use crate::commands::engine::{BlockedCommand, EngineCall, KeyAccess, KeyEngine, ScanOptions};
use crate::commands::failures::MOVED;
use crate::commands::reply::RespReply;
use crate::dynamo::command::{CommandError, KeyCommand, Returned};
use crate::limits::VALUE_BYTES;
use crate::security::tokens::Grant;

/// A method that calls its own name calls the inherent one.
impl KeyEngine for Database {
    fn database(&self) -> u8 {
        self.number
    }

    fn in_database(&self, number: u8) -> KeyAccess {
        Rc::new(Self {
            number,
            ..self.clone()
        })
    }

    fn next_seed(&self) -> u64 {
        fastrand::u64(..)
    }

    fn check(&self, key: &[u8], grant: Grant) -> Parsed<()> {
        self.check(key, grant)
    }

    fn check_string(&self, bytes: usize) -> Parsed<()> {
        if bytes > VALUE_BYTES {
            return Err(CommandError::TooLarge.into());
        }
        Ok(())
    }

    fn check_answer(&self, bytes: usize, too_large: RespReply) -> Parsed<()> {
        self.check_answer(bytes, too_large)
    }

    fn check_stream(&self, key: &[u8]) -> Parsed<()> {
        self.require_strong(&self.key(key, Grant::Write)?, "streams")
    }

    fn check_move(&self, _: &[u8], _: &[u8]) -> Parsed<()> {
        Ok(())
    }

    fn run<'a>(
        &'a self,
        key: &'a [u8],
        commands: &'a [KeyCommand],
    ) -> EngineCall<'a, Vec<Returned>> {
        Box::pin(self.run(key, commands))
    }

    fn run_job(&self, entries: usize, job: Box<dyn FnOnce() + Send>) -> LocalBoxFuture<'_, ()> {
        Box::pin(off_worker(are_many(entries), job))
    }

    fn for_move(&self, from: &[u8], to: &[u8]) -> Parsed<KeyAccess> {
        self.check(from, Grant::Write)?;
        self.check(to, Grant::Write)?;
        Ok(Rc::new(Self {
            has_allowance: true,
            ..self.clone()
        }))
    }

    fn rename<'a>(&'a self, from: &'a [u8], to: &'a [u8], replaces: bool) -> EngineCall<'a, bool> {
        Box::pin(rename_by_copy(Rc::new(self.clone()), from, to, replaces))
    }

    fn reads_ahead(&self) -> bool {
        true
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

    fn try_move(&self, _: Vec<Bytes>) -> EngineCall<'_, RespReply> {
        Box::pin(async { Err(MOVED) })
    }

    fn wait_for<'a>(&'a self, command: BlockedCommand<'a>) -> EngineCall<'a, RespReply> {
        Box::pin(async move {
            for key in command.keys {
                self.require_strong(&self.granted_key(key)?, "commands that wait")?;
            }
            Err(MOVED)
        })
    }

    fn is_resumed(&self) -> bool {
        false
    }

    fn scan<'a>(
        &'a self,
        cursor: u64,
        options: &'a ScanOptions<'a>,
    ) -> EngineCall<'a, (Vec<Bytes>, u64)> {
        Box::pin(keyspace::scan(self, cursor, options))
    }

    fn keys<'a>(&'a self, pattern: &'a [u8]) -> EngineCall<'a, Vec<RespReply>> {
        Box::pin(keyspace::keys(self, pattern))
    }

    fn random_key(&self) -> EngineCall<'_, Option<Bytes>> {
        Box::pin(keyspace::random_key(self))
    }

    fn count(&self) -> EngineCall<'_, usize> {
        Box::pin(keyspace::count(self))
    }

    fn flush(&self, is_all: bool) -> EngineCall<'_, ()> {
        Box::pin(keyspace::flush(self, is_all))
    }
}
