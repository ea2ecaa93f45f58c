//! The scripts that a node knows by their hashes. Loaded ones are the fields of one record, so every
//! node finds them, also after a restart, and the limits of a map bound them.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::arguments::{Parsed, SYNTAX, content, count, fixed, is, plain};
use super::database::{Database, UNKNOWN, authorize};
use super::hashes::edit;
use super::lua;
use super::reply::RespReply;
use crate::dynamo::key::Key;
use crate::dynamo::version::{CommandError, HeldValue, KeyCommand, Returned, SlotEdit, ValueType};
use crate::limits::SCRIPT_BYTES;
use crate::script::text::{stored_field, string_of};
use crate::security::tokens::Grant;

const RECORD: &[u8] = b"redis/scripts";

/// At this size a node forgets the scripts that it has seen. Clients of EVAL then send theirs again.
const KEPT_BYTES: usize = 2 * 1024 * 1024;

/// The scripts that this node has seen, and their size.
#[derive(Debug, Default)]
pub struct KnownScripts(Mutex<(HashMap<Bytes, Bytes>, usize)>);

impl KnownScripts {
    fn lock(&self) -> MutexGuard<'_, (HashMap<Bytes, Bytes>, usize)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps a script if it compiles, and returns its hash.
    pub(super) fn remember(&self, source: &[u8]) -> Parsed<Bytes> {
        if source.len() > SCRIPT_BYTES {
            let bytes = source.len();
            return Err(RespReply::error(format!(
                "ERR the script has {bytes} bytes; the limit is {SCRIPT_BYTES}"
            )));
        }
        let hash = Bytes::from(lua::sha1_hex(source));
        if !self.lock().0.contains_key(&hash) {
            lua::check(source)?;
            let mut known = self.lock();
            if known.1 > KEPT_BYTES {
                *known = Default::default();
            }
            known.1 += 160 + source.len();
            known.0.insert(hash.clone(), Bytes::copy_from_slice(source));
        }
        Ok(hash)
    }
}

impl Database {
    /// The script with this hash.
    pub(super) async fn find_script(&self, hash: &[u8]) -> Parsed<Option<Bytes>> {
        let hash = Bytes::from(hash.to_ascii_lowercase());
        let known = self.server.scripts.lock().0.get(&hash).cloned();
        if known.is_some() || hash.len() != 40 || !hash.is_ascii() {
            return Ok(known);
        }
        let found = content(
            self.on_scripts(KeyCommand::ReadEntries(vec![hash.clone()]))
                .await?,
        )?;
        let Some(HeldValue::Map(fields)) = found.map(|content| content.value) else {
            return Ok(None);
        };
        // Other clients can write the record.
        let source = fields.first().map(|(_, json)| string_of(json));
        Ok(source.filter(|source| {
            self.server
                .scripts
                .remember(source)
                .is_ok_and(|own| own == hash)
        }))
    }

    async fn on_scripts(&self, command: KeyCommand) -> Parsed<Returned> {
        let key = Key::new(RECORD.into()).or(Err(UNKNOWN))?;
        self.run_on(key, &[command]).await?.pop().ok_or(UNKNOWN)
    }

    async fn load_script(&self, source: &[u8]) -> Parsed<RespReply> {
        let hash = self.server.scripts.remember(source)?;
        let field = [(&hash, SlotEdit::Put(stored_field(source)))].into_iter();
        let returned = self
            .on_scripts(KeyCommand::EditIfNew(edit(ValueType::Map, field)))
            .await?;
        if returned == Returned::Refused(CommandError::TooLarge) {
            return Err(fixed(
                "ERR the loaded scripts take 8 MiB; send SCRIPT FLUSH, or use EVAL",
            ));
        }
        plain(returned).map(|_| RespReply::Bulk(hash))
    }
}

/// SCRIPT, whose subcommand has been checked.
pub(super) async fn script(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    match &args[..] {
        [_, name, source] if is(name, "load") => db.load_script(source).await,
        [_, name, hashes @ ..] if is(name, "exists") => {
            let mut found = Vec::new();
            for hash in hashes {
                found.push(count(db.find_script(hash).await?.iter().len()));
            }
            Ok(RespReply::Array(found))
        }
        [_, name] if is(name, "kill") => Err(fixed("NOTBUSY No scripts in execution right now.")),
        [_, _, modes @ ..]
            if modes.len() < 2 && modes.iter().all(|it| is(it, "sync") || is(it, "async")) =>
        {
            if let Some(caller) = &db.caller {
                authorize(caller, Grant::Write, RECORD)?;
            }
            db.on_scripts(KeyCommand::Delete).await?;
            *db.server.scripts.lock() = Default::default();
            Ok(RespReply::OK)
        }
        [_, _, ..] => Err(fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        _ => Err(SYNTAX),
    }
}
