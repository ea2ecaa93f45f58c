//! `CLIENT TRACKING`: tells clients when a key that they have cached may have changed, through whichever node.
//!
//! `server/tracker.rs` follows the notices of watches, and `client/tracking.rs` takes invalidations to a connection. This file
//! notes what the commands of a tracking client read and write.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::commands::arguments::{Parsed, fixed};
use crate::commands::reply::RespReply;
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::watch::SeenState;
use crate::resp::client::{TrackedCommands, channel_of};
use crate::resp::database::Database;
use crate::resp::server::{STATE_READS, state_in, version_in};

/// How long the target of a redirection on another node may take to subscribe, and how often that is checked.
const TARGET_TIME: Duration = Duration::from_secs(1);
const TARGET_PAUSE: Duration = Duration::from_millis(10);

/// The commands between two reads of the version. A condition must stay the first command.
fn between_versions(commands: &[KeyCommand]) -> (usize, Vec<KeyCommand>) {
    let at = usize::from(matches!(commands, [KeyCommand::IfVersion(_), ..]));
    let mut all = [commands, &[KeyCommand::Version]].concat();
    all.insert(at, KeyCommand::Version);
    (at, all)
}

impl Database {
    /// Runs reads, and sets `seen` to the state in which they have found the key.
    async fn read_with_state(
        &self,
        name: &[u8],
        reads: &[KeyCommand],
        seen: &mut Option<SeenState>,
    ) -> Parsed<Vec<Returned>> {
        let before = self.client.provisional_reads.load(Relaxed);
        let mut results = self.run(name, &[reads, &STATE_READS].concat()).await?;
        let is_provisional = self.client.provisional_reads.load(Relaxed) != before;
        let state = state_in(&results.split_off(reads.len().min(results.len())));
        *seen = state.map(|it| self.server.cacheable(it, is_provisional));
        Ok(results)
    }

    /// Runs the commands of a tracking client on a key.
    pub(super) async fn run_tracked(
        &self,
        batch: &TrackedCommands,
        name: &[u8],
        commands: &[KeyCommand],
    ) -> Parsed<Vec<Returned>> {
        let (db, tracker, tracking) = (
            Self {
                tracked: None,
                ..self.clone()
            },
            &self.server.tracker,
            &*batch.tracking,
        );
        let Some(key) = self
            .granted_key(name)
            .ok()
            .filter(|_| tracking.options.covers(name))
        else {
            return db.run(name, commands).await;
        };
        let may_read = |it: &KeyCommand| {
            matches!(it, KeyCommand::Lua(_))
                || !it.writes() && !matches!(it, KeyCommand::Version | KeyCommand::IfVersion(_))
        };
        let is_cached = batch.are_cached && commands.iter().any(may_read);
        let writes = commands.iter().any(KeyCommand::writes);
        // A transaction runs on a copy, whose versions may never be stored.
        let has_versions = self.workspace().is_none();
        let hides_write = writes
            && has_versions
            && tracking.options.noloop
            && (is_cached || tracker.is_told_of(&key, tracking));
        if is_cached {
            tracker.begin(tracking).await;
            if tracking.options.prefixes.is_some() {
                tracker.note_copy(&key, tracking);
            }
        }
        let notices = tracker.notices_of(&key);
        if hides_write {
            tracker.begin_write(&key, tracking);
        }
        let (mut seen, mut versions) = (None, None);
        let outcome = if is_cached && has_versions && !writes {
            db.read_with_state(name, commands, &mut seen).await
        } else if hides_write || is_cached && has_versions {
            let (at, all) = between_versions(commands);
            db.run(name, &all).await.map(|mut results| {
                if let Some(after) = results.pop().filter(|_| at < results.len()) {
                    versions = version_in(&results.remove(at))
                        .zip(version_in(&after))
                        .map(<[i64; 2]>::from);
                }
                results
            })
        } else {
            db.run(name, commands).await
        };
        if is_cached && outcome.is_ok() {
            let version = seen
                .map(|it| it.version)
                .or(versions.map(|[before, _]| before));
            tracker.note_read(&key, tracking, (version, seen), notices);
        }
        if hides_write {
            tracker.end_write(&key, tracking, versions);
        } else if writes
            && !tracking.options.noloop
            && versions.is_none_or(|[before, after]| before != after)
        {
            tracker.note_own_write(&key, tracking);
        }
        outcome
    }
}

/// The part of `CLIENT TRACKING` that waits. The session has set the options, and accepts no command meanwhile.
pub(in crate::resp) async fn await_tracking(db: Database, _: Vec<Bytes>) -> Parsed<RespReply> {
    let Some(tracking) = db.client.state().tracking.clone() else {
        return Ok(RespReply::OK);
    };
    let until = Instant::now() + TARGET_TIME;
    while tracking
        .remote_target()
        .is_some_and(|id| db.server.channels.subscribers(&channel_of(id)) == 0)
    {
        if Instant::now() >= until {
            db.server.track(&db.client, None, None);
            return Err(fixed(
                "ERR The client ID you want redirect to does not exist. A client of another node must first subscribe to __redis__:invalidate",
            ));
        }
        sleep(TARGET_PAUSE).await;
    }
    if tracking.options.prefixes.is_some() {
        db.server.tracker.begin(&tracking).await;
    }
    Ok(RespReply::OK)
}
