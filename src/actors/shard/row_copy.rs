//! Copies the stored rows of one replica to another, which the log can no longer bring up to date.
//!
//! The source reads its rows as of one checkpoint. The receiver asks for one piece at a time, and replaces its own rows in
//! that range of names. So it needs no second copy on its disk, and writes only the rows that differ.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use tokio::time::sleep;

use super::board::ShardBoard;
use super::entries::unpack;
use super::links::LeaderLink;
use super::saver::{ReplaceRows, ShardSaver};
use crate::actors::peers::duplex::Duplex;
use crate::clock::monotonic;
use crate::shard::{TOTALS, encoded};
use crate::storage::{RowCursor, ShardRows};
use crate::threads::spawn_blocking;

/// A piece takes no further row once it has this size.
const PIECE_BYTES: usize = 1 << 20;

/// The receiver pauses this many times as long as a piece has taken. Unlike a rate, that makes progress on a busy machine.
const PAUSE_FACTOR: u32 = 2;
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// All rows have lower names.
const END_OF_NAMES: Bytes = Bytes::from_static(&[u8::MAX]);

type RowPiece = Vec<(Bytes, Bytes)>;

/// The next rows, encoded. There are none after the last one.
fn next_piece(cursor: &mut RowCursor) -> Option<Bytes> {
    let mut rows = RowPiece::new();
    let mut bytes = 0;
    while bytes < PIECE_BYTES
        && let Some((name, content)) = cursor.next().transpose().ok()?
    {
        bytes += name.len() + content.len() + size_of::<(Bytes, Bytes)>();
        rows.push((name, content));
    }
    Some(encoded(&rows))
}

/// The rows of the latest checkpoint, if this node's replica has this id and all its rows.
pub(super) async fn whole_rows(
    rows: Arc<dyn ShardRows>,
    board: &ShardBoard,
    replica: u64,
) -> Option<RowCursor> {
    let is_whole = || {
        let own = board.own_now();
        (own.replica == replica && own.saved.is_some()).then_some(())
    };
    is_whole()?;
    let cursor = spawn_blocking(move || rows.cursor()).await.ok()?.ok()?;
    is_whole().map(|()| cursor)
}

/// Answers each message with the next piece of those rows.
pub(super) async fn send_rows(
    rows: Arc<dyn ShardRows>,
    board: ShardBoard,
    replica: u64,
    duplex: Duplex,
) -> Option<()> {
    let mut link = LeaderLink::over(duplex);
    let mut cursor = whole_rows(rows, &board, replica).await?;
    loop {
        link.replies.recv().await?;
        let reading = spawn_blocking(move || Some((next_piece(&mut cursor)?, cursor)));
        let (piece, rest) = reading.await.ok()??;
        link.requests.send(piece);
        cursor = rest;
    }
}

/// Returns `None` if the link breaks. The row that names the checkpoint is replaced last.
pub(super) async fn fetch_rows(
    duplex: Duplex,
    saver: &Addr<ShardSaver>,
    copied_bytes: &Cell<u64>,
) -> Option<()> {
    let mut link = LeaderLink::over(duplex);
    let mut from = Bytes::new();
    let mut totals = None;
    copied_bytes.set(0);
    while from != END_OF_NAMES {
        let began = monotonic();
        link.requests.send(Bytes::new());
        let piece = link.replies.recv().await?;
        copied_bytes.update(|bytes| bytes + piece.len() as u64);
        let rows = spawn_blocking(move || unpack::<RowPiece>(&piece));
        let mut rows = rows.await.ok()?.ok()?;
        let to = rows.last().map_or(END_OF_NAMES, |(name, _)| after(name));
        totals = totals.or(rows.extract_if(.., |(name, _)| name == TOTALS).next());
        let replacing = ReplaceRows {
            names: std::mem::replace(&mut from, to.clone())..to,
            rows,
            spared: Some(TOTALS),
        };
        saver.send(replacing).await.ok()?;
        sleep(LONGEST_PAUSE.min(PAUSE_FACTOR * (monotonic() - began))).await;
    }
    let last = ReplaceRows {
        names: TOTALS.into()..after(TOTALS),
        rows: vec![totals?],
        spared: None,
    };
    saver.send(last).await.ok()
}

pub(super) async fn remove_all_rows(saver: &Addr<ShardSaver>) -> Option<()> {
    let all = ReplaceRows {
        names: Bytes::new()..END_OF_NAMES,
        rows: Vec::new(),
        spared: None,
    };
    saver.send(all).await.ok()
}

/// The lowest name above this one.
fn after(name: &[u8]) -> Bytes {
    [name, &[0]].concat().into()
}
