//! The wait of a blocked client. It holds no lock and no place among the requests in flight, so a new holder of its
//! key does not concern it.

use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{MutexGuard, watch};
use tokio::time::{Instant, sleep_until};

use super::database::Database;
use super::lines::{MOST_LINES, WaitingLine};
use crate::commands::arguments::Parsed;
use crate::commands::engine::{BlockedCommand, WaitKind};
use crate::commands::reply::RespReply;
use crate::dynamo::key::Key;
use crate::security::tokens::Grant;

/// How long after its timeout a client still waits for a try that it could abandon.
const GRACE: Duration = Duration::from_millis(300);

/// A client's place in the line of one of its keys.
struct LinePlace<'a> {
    line: &'a WaitingLine,
    key: usize,
    front: Option<MutexGuard<'a, ()>>,
    /// Present if the client only reads.
    changes: Option<watch::Receiver<()>>,
}

/// Counts a blocked client until it is dropped.
pub(super) struct BlockedCount<'a>(&'a AtomicU64);

impl Drop for BlockedCount<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl LinePlace<'_> {
    /// Returns when the client is to try its key.
    async fn turn(mut self) -> Self {
        if let Some(changes) = &mut self.changes {
            let _the_line_outlives_it = changes.changed().await;
            return self;
        }
        if self.front.is_none() {
            self.front = Some(self.line.front.lock().await);
        }
        self.line.is_due.notified().await;
        self
    }
}

async fn moment(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => pending().await,
    }
}

/// Runs one try. A refused one has found nothing, and is repeated later.
async fn try_once(
    command: &BlockedCommand<'_>,
    db: &Database,
    key: Option<usize>,
    deadline: Option<Instant>,
) -> Parsed<Option<RespReply>> {
    let mut running = (command.attempt)(Rc::new(db.for_one_try()), key);
    let may_abandon = matches!(command.kind, WaitKind::Take | WaitKind::Read);
    let outcome = tokio::select! {
        biased;
        outcome = &mut running => Some(outcome),
        () = moment(deadline.filter(|_| may_abandon).map(|at| at + GRACE)) => None,
    };
    match outcome {
        Some(Err(why)) if why.is_passing_refusal() => Ok(None),
        Some(Err(why)) if key.is_some() && command.kind.ignores(&why) => Ok(None),
        Some(outcome) => outcome,
        None => {
            // Dropping its result returns the elements that it has taken.
            actix::spawn(running);
            Ok(None)
        }
    }
}

impl Database {
    /// Tries a command until it finds something. The reply to a timeout is no list.
    pub(super) async fn wait_for(&self, command: BlockedCommand<'_>) -> Parsed<RespReply> {
        let deadline = Some(command.timeout).filter(|it| !it.is_zero());
        let deadline = deadline.and_then(|time| Instant::now().checked_add(time));
        let lines = self.join_lines(&command)?;
        let place = |(key, line): (usize, &'_ Arc<WaitingLine>)| {
            (
                key,
                (command.kind == WaitKind::Read).then(|| line.changes.subscribe()),
            )
        };
        let places: Vec<_> = lines.iter().enumerate().map(place).collect();
        if let Some(reply) = try_once(&command, self, None, deadline).await? {
            return Ok(reply);
        }
        let _counted = self.count_blocked();
        let places = places.into_iter().zip(&lines);
        let mut turns: FuturesUnordered<_> = places
            .map(|((key, changes), line)| {
                LinePlace {
                    line,
                    key,
                    front: None,
                    changes,
                }
                .turn()
            })
            .collect();
        let mut interrupted = pin!(self.interruption());
        loop {
            let place = tokio::select! {
                biased;
                why = &mut interrupted => return Err(why),
                () = moment(deadline) => return Ok(RespReply::NullArray),
                Some(place) = turns.next() => place,
            };
            // The rule may have been removed during the wait.
            let outcome = match command
                .keys
                .iter()
                .try_for_each(|it| self.key_to_await(it).map(drop))
            {
                Ok(()) => try_once(&command, self, Some(place.key), deadline).await,
                Err(refusal) => Err(refusal),
            };
            if let Some(ended) = outcome.transpose() {
                place.line.is_due.notify_one();
                return ended;
            }
            turns.push(place.turn());
        }
    }

    pub(super) fn count_blocked(&self) -> BlockedCount<'_> {
        self.server.counts.blocked.fetch_add(1, Relaxed);
        BlockedCount(&self.server.counts.blocked)
    }

    fn key_to_await(&self, name: &[u8]) -> Parsed<Key> {
        let key = self.key(name, Grant::Read)?;
        self.require_strong(&key, "commands that wait")
            .map(|()| key)
    }

    fn join_lines(&self, command: &BlockedCommand<'_>) -> Parsed<Vec<Arc<WaitingLine>>> {
        let group = match &command.kind {
            WaitKind::Group(group) => Some(Bytes::copy_from_slice(group)),
            WaitKind::Take | WaitKind::Pop | WaitKind::Move | WaitKind::Read => None,
        };
        let join = |name: &Bytes| {
            let key = self.key_to_await(name)?;
            self.server.lines.join((key, group.clone())).ok_or_else(|| {
                RespReply::error(format!(
                    "ERR the clients of this node wait for {MOST_LINES} keys, which is the limit"
                ))
            })
        };
        command.keys.iter().map(join).collect()
    }

    /// A handle whose memory and patience count anew.
    fn for_one_try(&self) -> Self {
        Self {
            collection: None,
            ..self.clone()
        }
        .with_new_patience()
    }

    /// Returns when the connection is closing, or the client's token has lost a grant.
    pub(super) async fn interruption(&self) -> RespReply {
        let revocation = async {
            let Some(tokens) = &self.server.tokens else {
                return pending().await;
            };
            loop {
                let reload = tokens.next_reload();
                if let Err(revoked) = self.check_token() {
                    return revoked;
                }
                reload.await;
            }
        };
        tokio::select! {
            biased;
            () = self.client.closing.notified() => RespReply::HangUp,
            revoked = revocation => revoked,
        }
    }
}
