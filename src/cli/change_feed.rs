//! Collects the names of the keys that change in a cluster. The nodes keep only their latest commits, so the feed polls
//! them on its own thread. That thread keeps polling while the caller is busy or waits for a disk.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::endpoints::RetryingClient;
use super::failure::{AnswerExt, CliError};
use crate::client::Request;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::watch::RoundProgress;
use crate::threads::spawn_task_thread;
use crate::wire::export::KeyName;
use crate::wire::rounds::{ChangesAnswer, ChangesQuery, CursorToken, FlushRecord, FollowedCluster};

/// The route for changed keys that a client's token may use. A following backup uses `/backup/changes` instead.
pub(super) const CHANGES_PATH: &str = "/v1/?many=changes";
/// The pause between two polls. A node's log holds several seconds of commits, whatever the write rate.
const PAUSE: Duration = Duration::from_millis(500);
/// The maximum number of changed keys that the feed holds. Beyond it, the feed drops the keys and reports a gap.
pub(super) const MOST_KEYS: usize = 4_000_000;

/// A handle to the thread that polls for changed keys. Dropping the handle ends the thread.
pub(super) struct ChangeFeed {
    calls: mpsc::Sender<ChangeFeedCall>,
    _stop: oneshot::Sender<()>,
}

type FeedReply<T> = oneshot::Sender<Result<T, CliError>>;

/// A message to the feed's thread. Each variant stands for the [`ChangeFeed`] method of the same name.
enum ChangeFeedCall {
    Take(FeedReply<ChangedKeys>),
    Cluster(FeedReply<FollowedCluster>),
    Doubt(NodeId),
    UseClient(RetryingClient),
}

/// The changes since the previous call of [`ChangeFeed::take`].
#[derive(Default)]
pub(super) struct ChangedKeys {
    pub(super) keys: BTreeSet<Bytes>,
    /// Whether other keys may have changed too. The first result of a new feed has a gap.
    pub(super) has_gap: bool,
    /// Whether a member has stopped answering meanwhile.
    pub(super) has_lost_a_member: bool,
    /// The members that do not answer now.
    pub(super) silent: Vec<NodeId>,
    /// Where a later feed can go on.
    pub(super) cursor: CursorToken,
    pub(super) cluster: FollowedCluster,
    /// The flushes that the members have reported. This is a set because they report each flush many times.
    pub(super) flushes: BTreeSet<FlushRecord>,
}

struct FeedReader {
    client: RetryingClient,
    path: &'static str,
    prefix: String,
    found: ChangedKeys,
}

impl ChangeFeed {
    /// A feed of the keys with a prefix, from the route with this path.
    pub(super) fn start(
        client: RetryingClient,
        path: &'static str,
        prefix: String,
        cursor: CursorToken,
    ) -> Self {
        let found = ChangedKeys {
            cursor,
            ..ChangedKeys::default()
        };
        let reader = FeedReader {
            client: client.disconnected(),
            path,
            prefix,
            found,
        };
        let (calls, received) = mpsc::channel(1);
        let (stop, stopped) = oneshot::channel();
        let run = async move || {
            tokio::select! {
                () = reader.serve(received) => {}
                _ = stopped => {}
            }
        };
        // The error can be ignored here: if the thread does not start, each later request for changes fails.
        drop(spawn_task_thread("changes", run));
        Self { calls, _stop: stop }
    }

    /// Returns the changes since the previous call. Unless the result has a gap, it includes every key with a write
    /// that owners had acknowledged before this call.
    pub(super) async fn take(&self) -> Result<ChangedKeys, CliError> {
        self.ask(ChangeFeedCall::Take).await
    }

    /// The cluster's time at some moment during the call, if the node knows it.
    pub(super) async fn cluster(&self) -> Result<FollowedCluster, CliError> {
        self.ask(ChangeFeedCall::Cluster).await
    }

    /// Records in the cursor that keys were read without an answer from this member.
    pub(super) async fn doubt(&self, member: &NodeId) {
        self.tell(ChangeFeedCall::Doubt(member.clone())).await;
    }

    /// Makes the feed send all further requests through `client`.
    pub(super) async fn use_client(&self, client: RetryingClient) {
        self.tell(ChangeFeedCall::UseClient(client.disconnected()))
            .await;
    }

    async fn tell(&self, call: ChangeFeedCall) {
        // If the thread is not running, the next call of `ask` reports the error.
        drop(self.calls.send(call).await);
    }

    async fn ask<T>(&self, call: fn(FeedReply<T>) -> ChangeFeedCall) -> Result<T, CliError> {
        let (reply, answer) = oneshot::channel();
        self.tell(call(reply)).await;
        let missing = |_dropped| io::Error::other("cannot start a thread to read the changes");
        answer.await.map_err(missing)?
    }
}

impl FeedReader {
    async fn serve(mut self, mut calls: mpsc::Receiver<ChangeFeedCall>) {
        let mut next = Instant::now() + PAUSE;
        loop {
            tokio::select! {
                biased;
                Some(call) = calls.recv() => self.answer(call).await,
                () = sleep_until(next) => {
                    // The error can be ignored here: if it persists, the caller's next `take` or `cluster` returns it.
                    drop(self.catch_up().await);
                    next = Instant::now() + PAUSE;
                }
            }
        }
    }

    async fn answer(&mut self, call: ChangeFeedCall) {
        match call {
            ChangeFeedCall::Take(reply) => {
                // If the caller no longer waits for the reply, keep the keys for the next call.
                if let Err(Ok(found)) = reply.send(self.take().await) {
                    self.found = found;
                }
            }
            ChangeFeedCall::Cluster(reply) => {
                let asked = self.catch_up().await;
                drop(reply.send(asked.map(|()| self.found.cluster.clone())));
            }
            ChangeFeedCall::Doubt(member) => self.found.cursor.0.doubt(&member),
            ChangeFeedCall::UseClient(client) => self.client = client,
        }
    }

    async fn take(&mut self) -> Result<ChangedKeys, CliError> {
        self.catch_up().await?;
        let next = ChangedKeys {
            silent: self.found.silent.clone(),
            cursor: self.found.cursor.clone(),
            ..ChangedKeys::default()
        };
        Ok(std::mem::replace(&mut self.found, next))
    }

    async fn catch_up(&mut self) -> Result<(), CliError> {
        loop {
            let (answer, found) = (self.ask().await?, &mut self.found);
            let names = answer.keys.iter().filter_map(KeyName::bytes);
            found.keys.extend(names.map(Bytes::from));
            if found.keys.len() > MOST_KEYS {
                found.keys.clear();
                found.has_gap = true;
            }
            found.has_gap |= answer.progress == RoundProgress::Gap;
            found.has_lost_a_member |= answer.silent.iter().any(|id| !found.silent.contains(id));
            (found.silent, found.cursor) = (answer.silent, answer.cursor);
            found.cluster = answer.cluster;
            found.flushes.extend(answer.flushes);
            if answer.progress != RoundProgress::Behind {
                return Ok(());
            }
        }
    }

    async fn ask(&mut self) -> Result<ChangesAnswer, CliError> {
        let query = serde_json::to_value(ChangesQuery {
            prefix: self.prefix.clone(),
            cursor: Some(self.found.cursor.clone()),
        })?;
        let request = Request::json("POST", self.path, Some(&query));
        let answer = self.client.ask(&request).await?;
        Ok(serde_json::from_slice(&answer.successful()?.body)?)
    }
}
