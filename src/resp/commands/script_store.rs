//! SCRIPT. Loaded scripts are the fields of one record, so every node finds them, also after a restart,
//! and the limits of a map bound them.

use bytes::Bytes;

use crate::commands::arguments::{Parsed, SYNTAX, content, count, fixed, is, plain};
use crate::commands::data::edit;
use crate::commands::failures::UNKNOWN;
use crate::commands::grants::authorize;
use crate::commands::reply::RespReply;
use crate::dynamo::command::{CommandError, HeldValue, KeyCommand, Returned};
use crate::dynamo::key::Key;
use crate::dynamo::record::{SlotEdit, ValueType};
use crate::dynamo::ring::SCRIPTS_RECORD;
use crate::executor::text::{stored_field, string_of};
use crate::resp::database::Database;
use crate::security::tokens::Grant;

impl Database {
    /// The script with this hash.
    pub(in crate::resp) async fn find_script(&self, hash: &[u8]) -> Parsed<Option<Bytes>> {
        let hash = Bytes::from(hash.to_ascii_lowercase());
        let known = self.server.scripts.source(&hash);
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
        let key = Key::new(SCRIPTS_RECORD.into()).or(Err(UNKNOWN))?;
        // The commands of the shard need no ring, and so have not waited for the node's start.
        self.node.await_start().await;
        // This write is allowed even when space is short, because a client must load its script before
        // it can release a lock or delete keys with that script.
        let database = Self {
            has_allowance: true,
            ..self.clone()
        };
        database.run_on(key, &[command]).await?.pop().ok_or(UNKNOWN)
    }

    async fn load_script(&self, source: &[u8]) -> Parsed<RespReply> {
        let hash = self.server.scripts.remember(source)?;
        let field = [(&hash, SlotEdit::Put(stored_field(source)))].into_iter();
        let stored = self.on_scripts(KeyCommand::EditIfNew(edit(ValueType::Map, field)));
        let returned = match stored.await {
            // The script is not stored, but this node remembers it. Another node answers NOSCRIPT, and
            // the client then loads the script again.
            Err(why) if why.error_text().is_some_and(|it| it.starts_with(b"OOM")) => {
                return Ok(RespReply::Bulk(hash));
            }
            returned => returned?,
        };
        if returned == Returned::Refused(CommandError::TooLarge) {
            return Err(fixed(
                "UNSUPPORTED the loaded scripts take 8 MiB; send SCRIPT FLUSH, or use EVAL",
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
                authorize(caller, Grant::Write, SCRIPTS_RECORD)?;
            }
            db.on_scripts(KeyCommand::Delete).await?;
            db.server.scripts.forget_all();
            Ok(RespReply::OK)
        }
        [_, _, ..] => Err(fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        _ => Err(SYNTAX),
    }
}
