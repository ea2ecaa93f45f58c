//! Turns the commands that the shard has answered into the operations that the node counts, samples and logs.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{RoutedCommand, ShardWork};
use crate::actors::requests::answered_command::{AnsweredCommand, KeyPlace};
use crate::actors::requests::flush_log::{FlushBegin, FlushNotice};
use crate::actors::requests::request::{Applied, Failure, Options};
use crate::clock::monotonic;
use crate::commands::encoder::encoded_bytes;
use crate::commands::grants::prefix_of;
use crate::commands::reply::RespReply;
use crate::commands::row::{CommandRun, RespCommand};
use crate::dynamo::quorum::Shortfall;
use crate::metrics::operations::Operation;
use crate::resp::database::Database;

/// What the works of an answered batch share.
pub(super) struct AnsweredBatch {
    began: Instant,
    pub(super) took: Duration,
    options: Options,
    next_key: KeyPlace,
    flushed_at: Option<u64>,
}

fn operation_of(row: &RespCommand) -> Operation {
    match row.name {
        _ if row.only_reads() => Operation::Get,
        "set" | "setex" | "psetex" | "mset" => Operation::Put,
        "del" | "unlink" => Operation::Delete,
        _ => Operation::Change,
    }
}

/// The commands on lists and streams are told by their first letters.
fn is_on_queue(row: &RespCommand) -> bool {
    match row.name.as_bytes() {
        b"lcs" => false,
        name => matches!(
            name,
            [b'l' | b'x', ..] | [b'b', b'l' | b'r', ..] | [b'r', b'p', ..]
        ),
    }
}

/// Whether the command has found something. `None` if it was refused for a fault of its client, such as its syntax or a
/// missing grant. A script that fails may have written.
fn answer_of(row: &RespCommand, reply: &RespReply) -> Option<Result<bool, Failure>> {
    let Some(error) = reply.error_text() else {
        if matches!(reply, RespReply::HangUp) {
            return (!row.may_wait()).then_some(Err(Failure::DeadlineExceeded(Applied::Unknown)));
        }
        let is_null = matches!(reply, RespReply::Encoded(it) if it == "$-1\r\n" || it == "_\r\n");
        return Some(Ok(!(is_null && row.only_reads())));
    };
    let nobody = Shortfall { needed: 0, got: 0 };
    Some(match error.split(|byte| *byte == b' ').next()? {
        b"LOADING" => Err(Failure::NoMajority(nobody, Applied::No, Vec::new())),
        b"TRYAGAIN" => Err(Failure::TimeUnknown),
        b"OOM" => Err(Failure::StorageFull(Applied::No)),
        b"ERR" | b"WRONGTYPE" if matches!(row.run, CommandRun::Script) => Ok(true),
        _ => return None,
    })
}

impl Database {
    /// For a batch that has ended just now.
    pub(super) fn answered_batch(&self, began: Instant, flushed_at: Option<u64>) -> AnsweredBatch {
        AnsweredBatch {
            flushed_at,
            began,
            took: monotonic().saturating_duration_since(began),
            options: self.options(),
            next_key: KeyPlace::FirstOfBatch,
        }
    }

    /// Notes a work with its results. A single error stands for all commands of a transaction.
    pub(super) fn record(
        &self,
        work: &ShardWork,
        results: &[RespReply],
        batch: &mut AnsweredBatch,
    ) {
        let own = results.get(usize::from(work.watched.is_some())..);
        for (place, command) in work.commands.iter().enumerate() {
            let reply = own.and_then(|own| own.get(place)).or(results.first());
            if let Some(reply) = reply.filter(|it| !matches!(it, RespReply::NullArray))
                && command.is_sent()
            {
                self.record_command(command, reply, batch);
            }
        }
    }

    fn record_command(
        &self,
        command: &RoutedCommand,
        reply: &RespReply,
        batch: &mut AnsweredBatch,
    ) {
        let RoutedCommand { row, sent, .. } = command;
        // Until a node has seen small answers, it expects large ones, and admits few commands of a pipeline at once.
        self.node.traffic().saw_record(encoded_bytes(reply));
        let Some(answer) = answer_of(row, reply) else {
            return;
        };
        let mut answered = AnsweredCommand {
            operation: operation_of(row),
            database: sent.database,
            is_on_queue: is_on_queue(row),
            answer,
            began: batch.began.into(),
            took: (!row.may_wait()).then_some(batch.took),
            options: &batch.options,
        };
        if batch.next_key == KeyPlace::Further {
            batch.next_key = KeyPlace::FirstOfCommand;
        }
        let mut note = |answered: &AnsweredCommand<'_>, key: &Bytes| {
            let place = std::mem::replace(&mut batch.next_key, KeyPlace::Further);
            self.node.note_command(answered, key, place);
        };
        let mut has_keys = false;
        for key in row.all_keys_of(&sent.words) {
            note(&answered, key);
            has_keys = true;
        }
        if has_keys {
            return;
        }
        match row.name {
            "publish" | "spublish" => return,
            "flushdb" | "flushall" => return self.log_flush(row, &answered, batch),
            _ if row.only_reads() => answered.operation = Operation::List,
            _ => {}
        }
        note(&answered, &Bytes::new());
    }

    /// Only the leader knows whether the client may flush, so the line follows the answer.
    fn log_flush(&self, row: &RespCommand, answered: &AnsweredCommand<'_>, batch: &AnsweredBatch) {
        if (answered.answer.as_ref()).is_err_and(|it| it.applied() == Applied::No) {
            return;
        }
        let database = prefix_of(answered.database);
        let (command, within) = match row.name {
            "flushall" => ("FLUSHALL".to_owned(), &b"redis/"[..]),
            _ => (
                format!("FLUSHDB of database {}", answered.database),
                &database[..],
            ),
        };
        self.node.announce_flush(&FlushNotice {
            began: (batch.flushed_at).map_or(FlushBegin::Ago(batch.took), FlushBegin::At),
            command: &command,
            prefix: None,
            within,
            keys: None,
            from: self.client.address,
            options: answered.options,
        });
    }
}
