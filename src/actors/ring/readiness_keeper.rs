//! Maintains the state that listeners check on every request: readiness and the clock codec.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, Handler};
use arc_swap::ArcSwapOption;
use slog::{error, info};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::actors::requests::handle::Readiness;
use crate::actors::ring::lifecycle::Drain;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::ring_keeper::RingChanged;
use crate::actors::store::store_keeper::NoteCluster;
use crate::dynamo::membership::lifecycle::NodeState;
use crate::security::peers::{ClusterKeys, PeerIdentity};
use crate::wire::clock::ClockCodec;

/// How often readiness is computed. Health checks come once a second.
const INTERVAL: Duration = Duration::from_millis(200);

/// How long a node that has just started waits for the cluster's time, which writes with a lifetime need.
const TIME_PATIENCE: Duration = Duration::from_secs(2);

/// Publishes readiness and the clock codec.
pub struct ReadinessKeeper {
    node: NodeContext,
    /// Has the cluster's secrets.
    identity: PeerIdentity,
    clocks: Arc<ArcSwapOption<ClockCodec>>,
    readiness: watch::Sender<Readiness>,
    draining: bool,
    /// The end of the wait for the cluster's time, once that has begun.
    awaits_time_until: Option<Instant>,
    /// The keys of the current clock codec.
    keys: Arc<ClusterKeys>,
}

impl ReadinessKeeper {
    /// A keeper that publishes to `clocks` and `readiness`.
    pub fn new(
        node: NodeContext,
        identity: PeerIdentity,
        clocks: Arc<ArcSwapOption<ClockCodec>>,
        readiness: watch::Sender<Readiness>,
    ) -> Self {
        Self {
            node,
            keys: identity.keys(),
            identity,
            clocks,
            readiness,
            draining: false,
            awaits_time_until: None,
        }
    }

    fn update(&mut self) {
        self.renew_clocks();
        let mut now = self.readiness();
        if now == Readiness::Ready && self.awaits_time() {
            now = Readiness::Pending;
        }
        let replace = |before: &mut Readiness| std::mem::replace(before, now) != now;
        if self.readiness.send_if_modified(replace) {
            info!(self.node.log, "readiness changed";
                "event.action" => "readiness-changed", "quorate.readiness" => now.as_str());
        }
    }

    fn awaits_time(&mut self) -> bool {
        let now = Instant::now();
        let until = self.awaits_time_until.get_or_insert(now + TIME_PATIENCE);
        if self.node.boards.time().now().is_some() {
            *until = now;
        }
        now < *until
    }

    /// Rebuilds the clock codec when the secrets change. The first secret signs clocks, and all of
    /// them verify clocks.
    fn renew_clocks(&mut self) {
        let keys = self.identity.keys();
        let Some(codec) = self.clocks.load_full() else {
            return;
        };
        if !Arc::ptr_eq(&keys, &self.keys) {
            let codec = ClockCodec::new(keys.secrets(), codec.cluster());
            self.clocks.store(Some(Arc::new(codec)));
            self.keys = keys;
        }
    }

    fn readiness(&self) -> Readiness {
        match self.node.standing.load().state {
            _ if self.draining => Readiness::Draining,
            NodeState::New => Readiness::New,
            // A restarted node is refused until the other nodes have checked its start.
            _ if !self.node.view.load().doubtful && !self.reaches_quorum() => Readiness::NoQuorum,
            NodeState::Pending => Readiness::Pending,
            NodeState::Leaving => Readiness::Leaving,
            NodeState::Ready if !self.is_whole() => Readiness::Pending,
            NodeState::Ready => Readiness::Ready,
        }
    }

    /// Whether the rollback check has ended, and no partition needs recovery.
    fn is_whole(&self) -> bool {
        let view = self.node.view.load();
        !view.doubtful && view.recovering().next().is_none()
    }

    /// Whether W nodes are reachable, this one included. They suffice for a default write of any key
    /// (P5), because every member that owns a partition is a fallback for the others.
    fn reaches_quorum(&self) -> bool {
        let view = self.node.view.load();
        let Some(ring) = &view.ring else { return false };
        let owners = || ring.placements.iter().map(|row| &row.owners);
        let replicas = owners().map(Vec::len).max().unwrap_or_default();
        let reached = ring.members.iter().filter(|member| {
            self.node.reaches(&member.id) && owners().any(|row| row.contains(&member.id))
        });
        reached.count() >= self.node.quorums.write.min(replicas)
    }
}

impl Actor for ReadinessKeeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(INTERVAL, |act, _| act.update());
    }
}

impl Handler<RingChanged> for ReadinessKeeper {
    type Result = ();

    fn handle(&mut self, RingChanged(ring): RingChanged, _ctx: &mut Self::Context) {
        if self.clocks.load().is_some() {
            return;
        }
        self.keys = self.identity.keys();
        let codec = ClockCodec::new(self.keys.secrets(), ring.cluster);
        self.clocks.store(Some(Arc::new(codec)));
        let noting = self.node.store.send(NoteCluster {
            cluster: ring.cluster,
        });
        let log = self.node.log.clone();
        actix::spawn(async move {
            if let Ok(Err(refused)) = noting.await {
                error!(log, "saving the cluster id failed"; "error.message" => %refused);
            }
        });
    }
}

impl Handler<Drain> for ReadinessKeeper {
    type Result = ();

    fn handle(&mut self, _: Drain, _ctx: &mut Self::Context) {
        self.draining = true;
        self.update();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::view::boards::NodeBoards;
    use crate::actors::view::cluster_time::ClusterTime;
    use crate::actors::view::standing::{Standing, StandingPublisher};
    use crate::clock::reading;
    use crate::dynamo::fixture::id;
    use crate::security::secret::Secret;
    use crate::security::watched::Watched;
    use crate::testing::fake_node::{FakeNode, PATIENCE, ring_of};

    #[actix::test]
    async fn a_node_waits_briefly_for_the_time_and_only_at_its_start() {
        let node = FakeNode::new("a");
        node.install(ring_of(&[("a", "127.0.0.1:1")], &["a"], None))
            .await;
        let standing = StandingPublisher::default();
        standing.publish(Standing {
            state: NodeState::Ready,
            ..Standing::clone(&standing.view().load())
        });
        tokio::time::pause();
        for (learns_time, pending) in [(true, 1), (false, 9)] {
            let time = ClusterTime::unknown();
            let context = NodeContext {
                standing: standing.view(),
                boards: NodeBoards::new(time.clone()),
                ..node.context()
            };
            let (tell, readiness) = watch::channel(Readiness::New);
            let keys = Watched::fixed(ClusterKeys::plain(vec![Secret::development()]));
            let mut keeper =
                ReadinessKeeper::new(context, PeerIdentity::new(keys), Arc::default(), tell);
            let mut after = async |intervals| {
                tokio::time::sleep(intervals * INTERVAL).await;
                keeper.update();
                *readiness.borrow()
            };
            for intervals in [0, pending] {
                assert_eq!(after(intervals).await, Readiness::Pending);
            }
            time.correct(learns_time.then_some(0), reading());
            assert_eq!(
                after(1 + 2 * u32::from(!learns_time)).await,
                Readiness::Ready
            );
            time.correct(None, reading());
            assert_eq!(after(1).await, Readiness::Ready);
        }
    }

    #[actix::test]
    async fn readiness_follows_life_reach_and_the_end() {
        let node = FakeNode::new("a");
        let members = ["a", "b", "c", "d", "e"].map(|name| (name, "127.0.0.1:1"));
        // `d` owns one partition and is a fallback for the others. `e` owns nothing.
        let mut ring = ring_of(&members, &["a", "b", "c"], None);
        ring.placements[0].owners = ["b", "c", "d"].map(id).into();
        node.install(ring.clone()).await;
        let (standing, boards) = (StandingPublisher::default(), NodeBoards::default());
        let context = NodeContext {
            standing: standing.view(),
            boards: boards.clone(),
            ..node.context()
        };
        let (tell, mut readiness) = watch::channel(Readiness::Draining);
        let clocks = Arc::new(ArcSwapOption::empty());
        let keys = Watched::fixed(ClusterKeys::plain(vec![Secret::development()]));
        let identity = PeerIdentity::new(keys);
        let keeper = ReadinessKeeper::new(context, identity, clocks.clone(), tell).start();
        let enter = |state| {
            standing.publish(Standing {
                state,
                waiting: None,
                problems: std::collections::BTreeMap::new(),
                versions: std::collections::BTreeMap::new(),
                holding_level_back: Vec::new(),
                vouched_by: None,
                processes: std::collections::BTreeMap::new(),
            });
        };
        let lose = |names: &[&str]| {
            for name in names {
                boards.health().of(&id(name)).failed();
            }
        };
        let steps: [(&dyn Fn(), Readiness); 7] = [
            (&|| enter(NodeState::New), Readiness::New),
            (&|| enter(NodeState::Pending), Readiness::Pending),
            (&|| enter(NodeState::Ready), Readiness::Ready),
            (&|| lose(&["b", "c", "d"]), Readiness::NoQuorum),
            (
                &|| boards.health().of(&id("d")).answered(INTERVAL),
                Readiness::Ready,
            ),
            (&|| enter(NodeState::Leaving), Readiness::Leaving),
            (&|| lose(&["d"]), Readiness::NoQuorum),
        ];
        for (row, (change, expected)) in steps.into_iter().enumerate() {
            change();
            let changed = tokio::time::timeout(PATIENCE, readiness.changed());
            changed.await.unwrap().unwrap();
            assert_eq!(*readiness.borrow_and_update(), expected, "step {row}");
        }
        assert!(clocks.load().is_none());
        keeper.send(RingChanged(Arc::new(ring))).await.unwrap();
        assert!(clocks.load().is_some());
        keeper.send(Drain).await.unwrap();
        assert_eq!(*readiness.borrow(), Readiness::Draining);
    }
}
