//! The order in which clients have used the cached keys. Each node knows only the uses of its own clients.
//!
//! A node that stops in good order passes its uses to the other members, since any may be the shard's next leader.
//! It also saves them in a file, for the case that all members stop.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use slog::{Logger, warn};
use tokio::time::timeout;

use crate::actors::peers::call::AskError;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::view::cache_board::CacheBoard;

use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::threads::spawn_blocking;
use crate::wire::removal::KEEP_USES_PATH;

/// How long a member may take to accept one page of uses.
const PAGE_TIME: Duration = Duration::from_secs(1);
/// How long a stopping node may spend on passing its uses to another member.
const LEAVING_TIME: Duration = Duration::from_secs(3);
/// The uses are saved only if the disk's free space is at least this many times the memory of the use table.
const FREE_SPACE_FACTOR: u64 = 8;

/// Passes this node's uses on. If a path is given, they are also saved to that file.
pub async fn leave_uses(node: &NodeContext, file: Option<PathBuf>) {
    let (boards, log) = (node.boards.clone(), node.log.clone());
    let needed = FREE_SPACE_FACTOR * boards.caches().memory() as u64;
    let file = file.filter(|_| {
        node.records.free_bytes() >= Some(needed) && !boards.health().of(&node.me()).is_full()
    });
    let saving = spawn_blocking(move || {
        if let Some(Err(why)) = file.map(|file| save_uses(boards.caches(), &file)) {
            warn!(log, "the order of use of the cached keys was not saved"; "error.message" => %why);
        }
    });
    let view = node.view.load();
    let members = view
        .ring
        .iter()
        .flat_map(|ring| ring.members.iter().map(move |it| (&**ring, &it.id)));
    let others =
        members.filter(|(_, id)| **id != view.me && !node.boards.health().of(id).is_lost());
    let leaving = async { tokio::join!(join_all(others.map(|to| send_uses(node, to))), saving) };
    drop(timeout(LEAVING_TIME, leaving).await);
}

async fn send_uses(node: &NodeContext, to: (&Ring, &NodeId)) -> Result<(), AskError> {
    for page in node.boards.caches().use_pages() {
        (node.ask::<_, ()>(to, KEEP_USES_PATH, &page, PAGE_TIME)).await?;
    }
    Ok(())
}

/// Writes the pages one after the other. It does not sync, since a lost page only makes eviction less accurate.
fn save_uses(board: &CacheBoard, path: &Path) -> io::Result<()> {
    let mut pages = board.use_pages().peekable();
    if pages.peek().is_none() {
        return Ok(());
    }
    let mut file = BufWriter::new(File::create(path)?);
    for page in pages {
        rmp_serde::encode::write_named(&mut file, &page).map_err(io::Error::other)?;
    }
    file.flush()
}

/// Loads the uses that the node's previous run has saved at `path`, and removes the file. Does nothing if the file
/// cannot be opened.
pub fn load_uses(board: &CacheBoard, path: &Path, log: &Logger) {
    let Ok(mut file) = File::open(path).map(BufReader::new) else {
        return;
    };
    let mut load = || {
        fs::remove_file(path)?;
        while !file.fill_buf()?.is_empty() {
            board.keep_uses(&rmp_serde::from_read(&mut file).map_err(io::Error::other)?);
        }
        io::Result::Ok(())
    };
    if let Err(why) = load() {
        warn!(log, "the saved order of use of the cached keys is incomplete";
            "file.path" => %path.display(), "error.message" => %why);
    }
}
