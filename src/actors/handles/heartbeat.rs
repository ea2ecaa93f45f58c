//! Logs a heartbeat every few seconds, with the node's state and a sample of its keys.

use std::time::Duration;

use actix::prelude::{Actor, ActorFutureExt, AsyncContext, Context, WrapFuture};
use futures_util::future::join;
use slog::{Serde, error, info};

use crate::actors::requests::action_log::KeyNames;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::{GetRoots, GetStoreStatus, StoreStatus};
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::merkle::Digest;
use crate::dynamo::quorum::Fault;
use crate::logging::LogControl;
use crate::wire::split::is_head;
use crate::wire::state::decode_state;

/// The interval between two heartbeats.
pub const BEAT: Duration = Duration::from_secs(5);

/// Heartbeats between two samples of keys.
const BEATS_A_SAMPLE: u64 = 2;

/// The number of keys in a sample.
const SAMPLE: usize = 20;

/// The most records scanned for a sample. Some of them are tombstones.
const MOST_SCANNED: usize = 1024;

/// Logs the heartbeats.
#[derive(Debug, Clone)]
pub struct Heartbeat {
    node: NodeContext,
    logs: LogControl,
    /// How log lines name keys.
    keys: KeyNames,
    beats: u64,
    sampled: KeySample,
}

/// A sample of live keys, with the digests of their partitions. It is reused until those change.
#[derive(Debug, Clone, Default)]
struct KeySample {
    keys: Vec<Key>,
    roots: Vec<Option<Digest>>,
}

impl Heartbeat {
    /// The heartbeat of one node.
    pub fn new(node: NodeContext, logs: LogControl, keys: KeyNames) -> Self {
        Self {
            node,
            logs,
            keys,
            beats: 0,
            sampled: KeySample::default(),
        }
    }

    fn beat(&mut self, ctx: &mut Context<Self>) {
        let now = self.clone();
        self.beats += 1;
        let sampled = now.log().into_actor(self);
        ctx.spawn(sampled.map(|sampled, act, _| act.sampled = sampled));
    }

    /// Logs the node's state, and the keys if a sample is due. Returns the latest sample.
    async fn log(mut self) -> KeySample {
        let store = &self.node.store;
        let asked = join(store.send(GetStoreStatus), store.send(GetRoots)).await;
        // A store that does not answer is shutting down, and logs that itself.
        if let (Ok(store), Ok(roots)) = asked {
            self.log_state(&store);
            if self.beats.is_multiple_of(BEATS_A_SAMPLE) {
                self.log_keys(&store, roots);
            }
        }
        self.sampled
    }

    fn log_state(&self, store: &StoreStatus) {
        let (view, standing) = (self.node.view.load(), self.node.standing.load());
        let members = view.ring.iter().flat_map(|ring| &ring.members);
        let reachable = members.clone().filter(|m| self.node.reaches(&m.id));
        let hints: u64 = store.hints.values().map(|hints| hints.count).sum();
        info!(self.node.log, "heartbeat"; "event.action" => "heartbeat",
            "service.state" => view.state(standing.state).to_string(),
            "quorate.ring.epoch" => view.epoch(),
            "quorate.ring.members" => members.count(),
            "quorate.ring.reachable" => reachable.count(),
            "quorate.hints.pending" => hints,
            "quorate.log.lost" => self.logs.lost());
    }

    fn log_keys(&mut self, store: &StoreStatus, roots: Vec<Option<Digest>>) {
        if roots != self.sampled.roots {
            match self.sample() {
                Ok(keys) => self.sampled = KeySample { keys, roots },
                Err(fault) => {
                    return error!(self.node.log, "key sampling failed";
                        "quorate.fault" => ?fault);
                }
            }
        }
        let sample = self.sampled.keys.iter().map(|key| self.keys.show(key));
        let keys = store.keys + self.node.boards.shard().counts().keys;
        info!(self.node.log, "stored keys"; "event.action" => "keys-stored",
            "quorate.keys.count" => keys,
            "quorate.keys.sample" => Serde(sample.collect::<Vec<_>>()));
    }

    /// Samples live keys across the partitions. It reads one record at a time, since records may be
    /// large.
    fn sample(&self) -> Result<Vec<Key>, Fault> {
        let mut places: Vec<(Partition, Option<Key>)> = Partition::all()
            .map(|partition| (partition, None))
            .collect();
        let (mut sample, mut scanned) = (Vec::new(), 0);
        while !places.is_empty() {
            let mut further = Vec::new();
            for (partition, after) in places {
                scanned += 1;
                if sample.len() == SAMPLE || scanned > MOST_SCANNED {
                    return Ok(sample);
                }
                let page = self.node.records.scan_heads(partition, after.as_ref(), 1)?;
                for (key, state) in page.entries {
                    if is_head(&state) || decode_state(&state).is_ok_and(|state| state.is_live()) {
                        sample.push(key);
                    }
                }
                further.extend(page.next_after.map(|after| (partition, Some(after))));
            }
            places = further;
        }
        Ok(sample)
    }
}

impl Actor for Heartbeat {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.beat(ctx);
        ctx.run_interval(BEAT, Self::beat);
    }
}

#[cfg(test)]
mod tests {
    use actix::Addr;
    use tokio::task::yield_now;
    use tokio::time::{advance, pause};

    use super::*;
    use crate::actors::store::store_keeper::StoreKeeper;
    use crate::config::LogLevel;
    use crate::logging::tests::Fixture;
    use crate::testing::fake_node::FakeNode;

    async fn turns() {
        for _ in 0..10 {
            yield_now().await;
        }
    }

    /// How often heartbeats and keys were told of, once the store has answered all it was asked
    /// before. Never idle, for then time would go on by itself.
    async fn told(log: &Fixture, store: &Addr<StoreKeeper>) -> (usize, usize) {
        turns().await;
        let asked = actix::spawn(store.send(GetStoreStatus));
        while !asked.is_finished() {
            yield_now().await;
        }
        turns().await;
        (log.told("heartbeat"), log.told("keys-stored"))
    }

    #[actix::test]
    async fn a_sign_of_life_comes_every_5_s_and_the_keys_every_10_s() {
        let (node, log) = (FakeNode::new("a"), Fixture::start(LogLevel::Info));
        let context = NodeContext {
            log: log.log.clone(),
            ..node.context()
        };
        pause();
        Heartbeat::new(context, LogControl::nowhere(), KeyNames::Hashed).start();
        // A timer may be some milliseconds late, and the next one is set when it was.
        let rows = [
            (0, (1, 1)),
            (4990, (1, 1)),
            (20, (2, 1)),
            (4970, (2, 1)),
            (40, (3, 2)),
            (5010, (4, 2)),
            (5010, (5, 3)),
        ];
        let mut at = 0;
        for (further, lines) in rows {
            at += further;
            advance(Duration::from_millis(further)).await;
            assert_eq!(told(&log, &node.store).await, lines, "after {at} ms");
        }
    }
}
