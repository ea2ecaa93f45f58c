//! `XREAD` and `XREADGROUP`, which read several streams and may wait.

use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::groups::{new_name, no_key_or_group};
use super::streams::{at_least_zero, id};
use crate::arguments::{Parsed, SYNTAX, fixed, is, plain};
use crate::dynamo::command::{CommandError, GroupCommand, IdRange, Returned, StreamCommand};
use crate::dynamo::record::stream::StreamId;
use crate::engine::{BlockedCommand, KeyAccess, QueueTry, WaitKind};
use crate::executor::text::whole_number;
use crate::reply::RespReply;
use crate::row::{NO_PLACES, ON_DATA, RespCommand, on_keys, with_keys};
use crate::security::tokens::Grant::{Read, Write};

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_keys!("xread", -4, Some(Read), NO_PLACES, ON_DATA, read_now).finding_keys(keys_in).alone(with_keys!(read_alone)),
    on_keys!("xreadgroup", -7, Some(Write), NO_PLACES, ON_DATA, read_now).finding_keys(keys_in).alone(with_keys!(read_alone)),
];

#[derive(Default)]
struct StreamRead {
    keys: Vec<Bytes>,
    ids: Vec<Bytes>,
    count: usize,
    timeout: Option<Duration>,
    /// The group and the consumer.
    reader: Option<(Bytes, Bytes)>,
    skips_ack: bool,
    /// The command and the id for each key, once all keys are checked. So `$` stays what it was before the first wait.
    commands: OnceCell<Vec<(StreamCommand, Bytes)>>,
}

/// The keys among the words. A group or a consumer may be named `streams`.
fn keys_in(args: &[Bytes]) -> Option<&[Bytes]> {
    let mut words = args.get(1..)?;
    loop {
        match words.split_off_first()? {
            word if is(word, "streams") => return words.get(..words.len() / 2),
            word if is(word, "group") => words = words.get(2..)?,
            _ => {}
        }
    }
}

fn block_time(text: &[u8]) -> Parsed<Duration> {
    let millis =
        whole_number(text).ok_or(fixed("ERR timeout is not an integer or out of range"))?;
    if millis > 9_200_000_000_000_000_000 {
        return Err(fixed("ERR timeout is out of range"));
    }
    let millis = u64::try_from(millis).or(Err(fixed("ERR timeout is negative")))?;
    Ok(Duration::from_millis(millis))
}

impl StreamRead {
    fn parse(args: &[Bytes]) -> Parsed<Self> {
        let (name, mut words) = args.split_first().ok_or(SYNTAX)?;
        let (mut read, has_group) = (Self::default(), is(name, "xreadgroup"));
        let only_in_group = |option| {
            let error = format!(
                "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
            );
            has_group
                .then_some(())
                .ok_or_else(|| RespReply::error(error))
        };
        while read.keys.is_empty() {
            let word = words.split_off_first().ok_or(SYNTAX)?.to_ascii_lowercase();
            words = match (&word[..], words) {
                (b"block", [time, rest @ ..]) => {
                    read.timeout = Some(block_time(time)?);
                    rest
                }
                (b"count", [count, rest @ ..]) => {
                    read.count = at_least_zero(count)?;
                    rest
                }
                (b"group", [group, consumer, rest @ ..]) => {
                    only_in_group("GROUP")?;
                    read.reader = Some((group.clone(), new_name(consumer.clone())?));
                    rest
                }
                (b"noack", rest) => {
                    only_in_group("NOACK")?;
                    read.skips_ack = true;
                    rest
                }
                (b"streams", [_, ..]) if words.len().is_multiple_of(2) => {
                    let (keys, ids) = words.split_at(words.len() / 2);
                    (read.keys, read.ids) = (keys.to_vec(), ids.to_vec());
                    words
                }
                (b"streams", [_, ..]) => {
                    return Err(fixed(
                        "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                    ));
                }
                _ => return Err(SYNTAX),
            };
        }
        if has_group && read.reader.is_none() {
            return Err(fixed("ERR Missing GROUP option for XREADGROUP"));
        }
        read.count = if read.count == 0 {
            usize::MAX
        } else {
            read.count
        };
        Ok(read)
    }

    /// The command that reads after an id. `last` is the last id of the stream.
    fn command_after(&self, text: &[u8], last: Option<StreamId>) -> Parsed<StreamCommand> {
        let after = |id| IdRange::after(id, self.count);
        let Some((group, consumer)) = self.reader.clone() else {
            let start = match (text, last) {
                (b">", _) => {
                    return Err(fixed(
                        "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                    ));
                }
                (b"$", Some(last)) => last,
                _ => id(text)?,
            };
            return Ok(StreamCommand::Range {
                ids: after(start),
                is_reversed: false,
            });
        };
        let command = match text {
            b"$" => {
                return Err(fixed(
                    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
                ));
            }
            b">" => GroupCommand::ReadNew {
                consumer,
                count: self.count,
                needs_ack: !self.skips_ack,
            },
            _ => GroupCommand::ReadPending(consumer, after(id(text)?)),
        };
        Ok(StreamCommand::InGroup(group, command))
    }

    /// Checks every key before any is read, as Redis does. The read of a single key is its own check.
    async fn prepare(&self, db: &KeyAccess) -> Parsed<Vec<(StreamCommand, Bytes)>> {
        let mut commands = Vec::new();
        for (key, text) in self.keys.iter().zip(&self.ids) {
            db.check(key, Read)?;
            if (self.keys.len() == 1 || db.is_resumed())
                && let Ok(command) = self.command_after(text, None)
            {
                commands.push((command, text.clone()));
                continue;
            }
            let check = match &self.reader {
                Some((group, _)) => StreamCommand::InGroup(group.clone(), GroupCommand::Exists),
                None => StreamCommand::LastId,
            };
            let found = self.run(db, key, check, false).await?;
            let last = if let RespReply::Bulk(last) = found {
                last
            } else {
                Bytes::from_static(b"0-0")
            };
            let command = self.command_after(text, Some(id(&last)?))?;
            commands.push((command, if text == "$" { last } else { text.clone() }));
        }
        Ok(commands)
    }

    /// The words of this command, with an id in the place of each `$`.
    fn resolved(&self, args: &[Bytes]) -> Vec<Bytes> {
        let ids = self.commands.get().map_or(&[][..], |all| all);
        let before = args.iter().take(args.len() - ids.len());
        before.chain(ids.iter().map(|it| &it.1)).cloned().collect()
    }

    async fn run(
        &self,
        db: &KeyAccess,
        key: &[u8],
        command: StreamCommand,
        has_waited: bool,
    ) -> Parsed<RespReply> {
        let returned = db.one(key, command.into()).await?;
        let (Returned::Refused(why), Some((group, _))) = (&returned, &self.reader) else {
            return plain(returned);
        };
        Err(match (why, has_waited) {
            (CommandError::NoKey | CommandError::NoGroup, false) => {
                no_key_or_group(key, group, " in XREADGROUP with GROUP option")
            }
            (CommandError::NoKey | CommandError::WrongType, true) => {
                fixed("UNBLOCKED the stream key no longer exists")
            }
            (CommandError::NoGroup, true) => {
                fixed("NOGROUP the consumer group this client was blocked on no longer exists")
            }
            _ => why.clone().into(),
        })
    }

    /// Reads all keys, or the one at this place.
    async fn attempt(&self, db: &KeyAccess, place: Option<usize>) -> Parsed<Option<RespReply>> {
        let _open = self.reader.as_ref().map(|_| db.open_pop()).transpose()?;
        let commands = if let Some(known) = self.commands.get() {
            known
        } else {
            let commands = self.prepare(db).await?;
            self.commands.get_or_init(|| commands)
        };
        let (all, mut found) = (self.keys.iter().zip(commands).enumerate(), Vec::new());
        for (_, (key, (command, _))) in all.filter(|(at, _)| place.is_none_or(|it| it == *at)) {
            let is_history = matches!(
                command,
                StreamCommand::InGroup(_, GroupCommand::ReadPending(..))
            );
            let entries = match self.run(db, key, command.clone(), place.is_some()).await {
                // The entries of the earlier keys are delivered, and must reach the client.
                Err(why) if why.is_passing_refusal() && !found.is_empty() => break,
                entries => entries?,
            };
            if matches!(&entries, RespReply::Array(all) if is_history || !all.is_empty()) {
                found.push((RespReply::Bulk(key.clone()), entries));
            }
        }
        Ok((!found.is_empty()).then_some(RespReply::Keyed(found)))
    }
}

async fn read_now(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let reply = StreamRead::parse(&args)?.attempt(&db, None).await?;
    Ok(reply.unwrap_or(RespReply::NullArray))
}

async fn read_alone(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let read = Rc::new(StreamRead::parse(&args)?);
    let Some(timeout) = read.timeout else {
        return Ok(read
            .attempt(&db, None)
            .await?
            .unwrap_or(RespReply::NullArray));
    };
    let attempt = &|db: KeyAccess, place| -> QueueTry {
        let read = read.clone();
        Box::pin(async move { read.attempt(&db, place).await })
    };
    let kind = (read.reader.as_ref()).map_or(WaitKind::Read, |it| WaitKind::Group(it.0.clone()));
    db.wait_for(BlockedCommand {
        kind,
        keys: &read.keys,
        words: &|| read.resolved(&args),
        timeout,
        attempt,
    })
    .await
}
