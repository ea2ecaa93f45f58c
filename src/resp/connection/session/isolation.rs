//! Decides whether a MULTI without WATCH is a transaction.
//!
//! Commands on one key are one write, and need no locks. A MULTI that only reads ordinary keys takes none either, because
//! some clients send every pipeline as a MULTI.

use bytes::Bytes;

use super::RespSession;
use crate::commands::arguments::database_number;
use crate::commands::grants::record_of;
use crate::commands::row::{CommandFlag, CommandRun, SentCommand};
use crate::dynamo::key::Key;
use crate::security::tokens::Grant;

/// Why a MULTI with a command that changes its connection is no transaction.
pub(super) const CHANGES_CONNECTION: &str = "it includes SELECT, HELLO or AUTH";

/// How a MULTI without WATCH runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MultiIsolation {
    /// It needs no transaction.
    PerKey,
    Transaction,
    /// It is one request on the shard.
    OnShard,
    /// It should be a transaction, but [changes its connection](CHANGES_CONNECTION). It runs key by key.
    FallsBack,
    /// The same with a strong key. It does not run.
    Refused,
    /// The node has no ring yet, and so cannot know whether the keys are strong. It does not run.
    Undecided,
}

fn is_script((command, _): &SentCommand) -> bool {
    matches!(command.run, CommandRun::Script)
}

fn is_on_data((command, _): &SentCommand) -> bool {
    !matches!(command.run, CommandRun::Connection)
}

/// Each key that the commands name, with its database. The commands begin in the database `selected`.
fn named_keys(commands: &[SentCommand], mut selected: u8) -> impl Iterator<Item = (u8, &Bytes)> {
    commands.iter().flat_map(move |(command, args)| {
        if let ("select", [_, number]) = (command.name, &**args) {
            selected = database_number(number).unwrap_or(selected);
        }
        let database = selected;
        command.all_keys_of(args).map(move |key| (database, key))
    })
}

impl RespSession {
    pub(super) fn isolation_of(&self, commands: &[SentCommand]) -> MultiIsolation {
        if self.server.has_shard {
            return MultiIsolation::OnShard;
        }
        if self.server.view.load().ring.is_none() && commands.iter().any(is_on_data) {
            return MultiIsolation::Undecided;
        }
        let records = named_keys(commands, self.database)
            .filter_map(|(database, key)| Key::new(record_of(database, key)).ok());
        let may_fall_back = self.server.may_fall_back(records);
        let changes_connection = commands.iter().any(|(command, _)| {
            matches!(command.run, CommandRun::Connection) && !command.has(CommandFlag::BesideWatch)
        });
        if changes_connection && !may_fall_back {
            MultiIsolation::Refused
        } else if !self.needs_transaction(commands, !may_fall_back) {
            MultiIsolation::PerKey
        } else if changes_connection {
            MultiIsolation::FallsBack
        } else {
            MultiIsolation::Transaction
        }
    }

    fn needs_transaction(&self, commands: &[SentCommand], names_strong_key: bool) -> bool {
        let on_data = || commands.iter().filter(|it| is_on_data(it));
        // A script alone is a transaction already.
        if on_data().nth(1).is_none() && on_data().all(is_script) {
            return false;
        }
        let mut keys = named_keys(commands, self.database);
        let first = keys.next();
        let has_several = keys.any(|key| Some(key) != first);
        if names_strong_key {
            // The owner of a key runs its commands one by one if a script among them takes too long.
            let may_split = |it: &SentCommand| is_script(it) || it.0.only_key(&it.1).is_none();
            return has_several || on_data().any(may_split);
        }
        let hides_keys =
            on_data().any(|it| is_script(it) && !self.server.keeps_to_its_keys(it.0, &it.1));
        let writes = on_data().any(|it| {
            it.0.grant == Some(Grant::Write)
                && (is_script(it) || it.0.all_keys_of(&it.1).next().is_some())
        });
        self.server.isolates_multi && writes && (has_several || hides_keys)
            || hides_keys && self.server.has_strong_keys(self.database)
    }
}
