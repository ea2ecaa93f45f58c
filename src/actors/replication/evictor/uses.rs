//! The order in which clients have used the cached keys. Each node knows only the uses of its own clients.
//!
//! A node that stops in good order passes its uses to another member, since eviction goes on while it is away, and it
//! may not return. It also saves them in a file, for the case that all members stop.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use actix::{Handler, Message, ResponseFuture};
use futures_util::future::join_all;
use slog::{Logger, warn};
use tokio::time::timeout;

use super::Evictor;
use crate::actors::peers::call::AskError;
use crate::actors::view::cache_board::CacheBoard;
use crate::dynamo::eviction::{Evictable, UsePage};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::threads::spawn_blocking;
use crate::wire::removal::{KEEP_USES_PATH, USES_PATH};

/// How long a member may take to report when keys were last used. After a timeout, eviction goes on without its report.
const USES_TIME: Duration = Duration::from_millis(500);
/// How long a member may take to accept one page of uses.
const PAGE_TIME: Duration = Duration::from_secs(1);
/// How long a stopping node may spend on passing its uses to another member.
const LEAVING_TIME: Duration = Duration::from_secs(3);
/// The uses are saved only if the disk's free space is at least this many times the memory of the use table.
const FREE_SPACE_FACTOR: u64 = 8;

/// Asks the evictor to pass this node's uses to another member. If a path is given, the uses are also saved to that
/// file.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct LeaveUses(pub Option<PathBuf>);

impl Evictor {
    /// The other members that answer. This includes a member that is marked down, because it may still have clients,
    /// and it knows which keys they have used.
    fn others<'a>(&self, ring: &'a Ring) -> impl Iterator<Item = &'a NodeId> {
        let (me, members) = (self.node.me(), ring.members.iter().map(|it| &it.id));
        members.filter(move |id| **id != me && !self.node.boards.health().of(id).is_lost())
    }

    /// When a client of any member has last used each key.
    pub(super) async fn last_uses(&self, ring: &Ring, sample: &[(Key, Evictable)]) -> Vec<u64> {
        let hashes: Vec<_> = sample.iter().map(|(key, _)| key.hash().as_u64()).collect();
        let others = self.others(ring).filter(|_| !hashes.is_empty());
        let asked = others
            .map(|id| (self.node).ask::<_, Vec<u64>>((ring, id), USES_PATH, &hashes, USES_TIME));
        let mut latest = self.board().last_uses(&hashes);
        for theirs in join_all(asked).await.into_iter().flatten() {
            for (latest, theirs) in latest.iter_mut().zip(theirs) {
                *latest = theirs.max(*latest);
            }
        }
        latest
    }

    /// Tries the other members in turn, until one has taken all uses.
    async fn pass_uses_on(&self) {
        let view = self.node.view.load();
        let Some(ring) = view.ring.as_deref() else {
            return;
        };
        // Any member may be the shard's next leader.
        let to_each = |member| self.send_uses((ring, member), self.board().shard_use_pages());
        join_all(self.others(ring).map(to_each)).await;
        for member in self.others(ring) {
            let pages = self.board().use_pages();
            if self.send_uses((ring, member), pages).await.is_ok() {
                return;
            }
        }
    }

    async fn send_uses(
        &self,
        to: (&Ring, &NodeId),
        pages: impl Iterator<Item = UsePage>,
    ) -> Result<(), AskError> {
        for page in pages {
            (self.node.ask::<_, ()>(to, KEEP_USES_PATH, &page, PAGE_TIME)).await?;
        }
        Ok(())
    }
}

impl Handler<LeaveUses> for Evictor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, LeaveUses(file): LeaveUses, _: &mut Self::Context) -> Self::Result {
        let (this, node) = (self.clone(), self.node.clone());
        let (boards, log) = (node.boards, node.log);
        let needed = FREE_SPACE_FACTOR * self.board().memory() as u64;
        let file = file.filter(|_| {
            node.records.free_bytes() >= Some(needed)
                && !boards.health().of(&this.node.me()).is_full()
        });
        let saving = spawn_blocking(move || {
            if let Some(Err(why)) = file.map(|file| save_uses(boards.caches(), &file)) {
                warn!(log, "the order of use of the cached keys was not saved"; "error.message" => %why);
            }
        });
        Box::pin(async move {
            let leaving = async { tokio::join!(this.pass_uses_on(), saving) };
            drop(timeout(LEAVING_TIME, leaving).await);
        })
    }
}

/// Writes the pages one after the other. It does not sync, since a lost page only makes eviction less accurate.
pub(super) fn save_uses(board: &CacheBoard, path: &Path) -> io::Result<()> {
    let mut pages = board.use_pages().chain(board.shard_use_pages()).peekable();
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
