//! The handle by which the listeners read, write and list.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::sleep;
use tokio::time::{Instant, timeout, timeout_at};

use super::request::Protocol;
use super::shard_coordinator::MOVE_PAUSE;
use crate::actors::peers::call::ask_reachable;
use crate::actors::peers::client::PeerClient;
use crate::actors::requests::action_log::ActionLog;
use crate::actors::requests::answered_command::{AnsweredCommand, KeyPlace};
use crate::actors::requests::flush_log::{FlushLog, FlushNotice};
use crate::actors::requests::in_flight::InFlight;
use crate::actors::requests::request::{
    Applied, AwaitSites, Failure, FlushAtOwner, List, ListAnswer, Options, Read, ReadAnswer, Write,
    WriteAnswer, refused_bytes,
};
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::cache_board::CacheBoard;
use crate::actors::view::cluster_time::ClusterTime;
use crate::actors::view::key_board::KeyBoard;
use crate::actors::view::off_worker::off_worker;
use crate::actors::view::standing::{StandingPublisher, StandingView};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::replica_state::View;
use crate::limits::Traffic;
use crate::shard::ShardCounts;
use crate::wire::clock::ClockCodec;
use crate::wire::removal::FlushReply;
use crate::wire::state::{decode_state_or_excerpt, has_many_entries, size_hint};
use crate::wire::top::{CLIENTS_PATH, NamedClient};

/// Other nodes refuse a restarted node until it has greeted them. Requests wait for that up to this
/// time after the start, which is within the margin of P6.
const START_TIME: Duration = Duration::from_millis(450);

/// How long after its arrival a read may start again, once clients have taken other answers. This is
/// within the margin of P6.
const REREAD_TIME: Duration = Duration::from_millis(400);

/// How long a node keeps its clients without a quorum. It spans a lost probe and the next two.
pub const CUT_OFF_TIME: Duration = Duration::from_secs(3);

/// The coordinator has ended without an answer, so the outcome is unknown.
const ABANDONED: Failure = Failure::DeadlineExceeded(Applied::Unknown);

/// One worker's access to the node's actors.
#[derive(Clone)]
pub struct NodeHandle {
    read: Recipient<Read>,
    write: Recipient<Write>,
    list: Recipient<List>,
    clocks: Arc<ArcSwapOption<ClockCodec>>,
    readiness: watch::Receiver<Readiness>,
    standing: StandingView,
    boards: NodeBoards,
    started: Instant,
    turns: Option<Arc<Semaphore>>,
    traffic: Arc<Traffic>,
    sites: Option<Recipient<AwaitSites>>,
    peers: Option<PeerClient>,
    in_flight: Option<InFlight>,
    remover: Option<Recipient<FlushAtOwner>>,
    flush_log: Option<FlushLog>,
    actions: ActionLog,
}

/// Whether the node should be sent requests, and if not, why not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// It serves.
    Ready,
    /// It belongs to no ring yet.
    New,
    /// It is in the ring and still pulls its partitions.
    Pending,
    /// It is leaving the ring.
    Leaving,
    /// It reaches fewer nodes than a write needs.
    NoQuorum,
    /// It is about to stop.
    Draining,
}

impl Readiness {
    /// The state as answers show it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::New => "new",
            Self::Pending => "pending",
            Self::Leaving => "leaving",
            Self::NoQuorum => "no_quorum",
            Self::Draining => "draining",
        }
    }
}

/// Returns when the node has had no quorum for [`CUT_OFF_TIME`]. Long-lived connections then end,
/// because a balancer redirects only new ones.
pub async fn cut_off(mut readiness: watch::Receiver<Readiness>) {
    let is_cut_off = |now: &Readiness| *now == Readiness::NoQuorum;
    while readiness.wait_for(is_cut_off).await.is_ok() {
        let back = readiness.wait_for(|now| !is_cut_off(now));
        if !matches!(timeout(CUT_OFF_TIME, back).await, Ok(Ok(_))) {
            return;
        }
    }
    pending::<()>().await;
}

/// Pauses before a request whose key is moving is sent again. The admission ends that at the request's deadline. The
/// Redis listener sends its requests again itself, since the two engines get them in different forms.
async fn await_move(options: &mut Options) {
    options.has_met_move = true;
    Box::pin(sleep(MOVE_PAUSE)).await;
}

impl NodeHandle {
    /// The codec is absent until the node belongs to a ring, and so knows its cluster.
    pub fn new(
        read: Recipient<Read>,
        write: Recipient<Write>,
        list: Recipient<List>,
        clocks: Arc<ArcSwapOption<ClockCodec>>,
        readiness: watch::Receiver<Readiness>,
    ) -> Self {
        Self {
            read,
            write,
            list,
            clocks,
            readiness,
            standing: StandingPublisher::default().view(),
            boards: NodeBoards::default(),
            started: Instant::now(),
            turns: None,
            traffic: Arc::default(),
            sites: None,
            peers: None,
            in_flight: None,
            remover: None,
            flush_log: None,
            actions: ActionLog::off(),
        }
    }

    /// Adds the source of [`Self::waiting_for`].
    #[must_use]
    pub fn with_standing(self, standing: StandingView) -> Self {
        Self { standing, ..self }
    }

    /// Makes the handle use the node's health board, and so the cluster time and the node's write gate. Without this
    /// call, the handle uses the local clock and a gate that is always open.
    #[must_use]
    pub fn with_boards(self, boards: NodeBoards) -> Self {
        Self { boards, ..self }
    }

    /// Makes each request wait for one of these permits. A caller that sends many requests at once
    /// then cannot take all places of the admission.
    #[must_use]
    pub fn with_turns(self, turns: Arc<Semaphore>) -> Self {
        let turns = Some(turns);
        Self { turns, ..self }
    }

    /// Sets the counts and the sample of [`Self::note_command`].
    #[must_use]
    pub fn with_sample_of(self, in_flight: InFlight) -> Self {
        let in_flight = Some(in_flight);
        Self { in_flight, ..self }
    }

    /// Sets the log of [`Self::note_command`].
    #[must_use]
    pub fn with_actions(self, actions: ActionLog) -> Self {
        Self { actions, ..self }
    }

    /// Counts, samples and logs what a command has done with a key of the shard.
    pub fn note_command(&self, command: &AnsweredCommand<'_>, key: &Bytes, place: KeyPlace) {
        if let Some(in_flight) = &self.in_flight {
            command.note(key, place, in_flight);
        }
        self.actions.command_ends(command, key);
    }

    /// What this node's replica of the shard has done.
    pub fn shard_counts(&self) -> ShardCounts {
        *self.boards.shard().counts()
    }

    /// Sets the node's bytes in flight.
    #[must_use]
    pub fn with_traffic(self, traffic: Arc<Traffic>) -> Self {
        Self { traffic, ..self }
    }

    /// Adds the source of [`Self::await_sites`].
    #[must_use]
    pub fn with_sites(self, sites: Recipient<AwaitSites>) -> Self {
        let sites = Some(sites);
        Self { sites, ..self }
    }

    /// See [`AwaitSites`].
    pub async fn await_sites(&self, wanted: AwaitSites) -> usize {
        let Some(sites) = &self.sites else { return 0 };
        sites.send(wanted).await.unwrap_or(0)
    }

    /// Adds what [`Self::named_clients`] needs.
    #[must_use]
    pub fn with_peers(self, peers: PeerClient) -> Self {
        Self {
            peers: Some(peers),
            ..self
        }
    }

    /// The Redis clients that have a name, of each other member that answers.
    pub async fn named_clients(&self, view: &View) -> Vec<(NodeId, Option<Vec<NamedClient>>)> {
        let (Some(peers), Some(ring)) = (&self.peers, &view.ring) else {
            return Vec::new();
        };
        ask_reachable(
            (peers, self.boards.health()),
            (ring, &view.me),
            CLIENTS_PATH,
        )
        .await
    }

    /// The keys that an operator should look at.
    pub fn noted_keys(&self) -> &KeyBoard {
        self.boards.keys()
    }

    /// Adds what [`Self::flush_at_owner`] and [`Self::announce_flush`] need.
    #[must_use]
    pub fn with_flushes(self, remover: Recipient<FlushAtOwner>, log: FlushLog) -> Self {
        let (remover, flush_log) = (Some(remover), Some(log));
        Self {
            remover,
            flush_log,
            ..self
        }
    }

    /// Logs a flush before it begins, and records an event about it.
    pub fn announce_flush(&self, notice: &FlushNotice<'_>) {
        if let Some(log) = &self.flush_log {
            log.record(notice, &self.boards);
        }
    }

    /// Has a member delete the next keys of a flush, as [`FlushAtOwner`] describes.
    pub async fn flush_at_owner(&self, step: FlushAtOwner) -> Option<FlushReply> {
        self.remover.as_ref()?.send(step).await.ok()?
    }

    /// The board with the sizes of the caches and the last uses of their keys.
    pub fn caches(&self) -> &CacheBoard {
        self.boards.caches()
    }

    /// The node's bytes in flight.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Asks for an answer whose size is known only afterwards. While clients have not taken enough
    /// of their answers, a large one is dropped and asked for again. Small ones never wait.
    async fn ask_within_memory<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        ask: impl Fn() -> F,
        size: fn(&T) -> usize,
    ) -> Result<T, Failure> {
        let until = Instant::now() + REREAD_TIME;
        let bytes = match ask().await? {
            answer if self.traffic.answers.must_hold_back(size(&answer)) => size(&answer),
            answer => return Ok(answer),
        };
        match Box::pin(timeout_at(until, self.traffic.answers.reserve(bytes))).await {
            Ok(_room) if Instant::now() <= until => ask().await,
            Ok(_) | Err(_) => Err(Failure::Overloaded),
        }
    }

    async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turns.as_ref()?.acquire().await.ok()
    }

    /// The time by which values expire.
    pub fn time(&self) -> &ClusterTime {
        self.boards.time()
    }

    /// Returns when the node is ready, or its time to start has passed.
    pub async fn await_start(&self) {
        if matches!(self.readiness(), Readiness::New | Readiness::Pending) {
            let mut readiness = self.readiness.clone();
            let ready = readiness.wait_for(|now| *now == Readiness::Ready);
            drop(Box::pin(timeout_at(self.started + START_TIME, ready)).await);
        }
    }

    /// Reads a key.
    pub async fn read(&self, mut read: Read) -> Result<ReadAnswer, Failure> {
        read.options.waited.queue();
        let _turn = self.turn().await;
        loop {
            let ask = || async { self.read.send(read.clone()).await.unwrap_or(Err(ABANDONED)) };
            match self.ask_within_memory(ask, |it| size_hint(&it.state)).await {
                Err(Failure::Moved) if read.options.protocol == Protocol::Http => {
                    await_move(&mut read.options).await;
                }
                Err(Failure::DeadlineExceeded(Applied::No)) if read.options.has_met_move => {
                    return Err(Failure::Moved);
                }
                answer => return answer?.complete(),
            }
        }
    }

    /// Changes a key, and returns what a read would show after that.
    pub async fn change(&self, write: Write) -> Result<ReadAnswer, Failure> {
        let began = self.time().now();
        let written = self.write(write).await?;
        // Just after this node's clock has jumped, its estimate of the time could hide the new value.
        let began = began.or_else(|| self.time().now()).unwrap_or(0);
        off_worker(has_many_entries(&written.state), move || {
            let state = decode_state_or_excerpt(&written.state).or(Err(ABANDONED))?;
            // A repetition may find values that have expired.
            Ok(ReadAnswer::of(state, written.acks).without_expired(began))
        })
        .await
    }

    /// Writes a key. A refusal shows the key's values, so a large one is held back as a read is.
    pub async fn write(&self, mut write: Write) -> Result<WriteAnswer, Failure> {
        write.options.waited.queue();
        let _turn = self.turn().await;
        let answers = &self.traffic.answers;
        let may_move = write.options.protocol == Protocol::Http;
        let outcome = loop {
            let again = may_move.then(|| write.clone());
            match (
                self.write.send(write).await.unwrap_or(Err(ABANDONED)),
                again,
            ) {
                (Err(Failure::Moved), Some(again)) => write = again,
                (Err(Failure::DeadlineExceeded(Applied::No)), Some(again))
                    if again.options.has_met_move =>
                {
                    break Err(Failure::Moved);
                }
                (outcome, _) => break outcome,
            }
            await_move(&mut write.options).await;
        };
        match outcome {
            Err(refusal) if answers.must_hold_back(refused_bytes(&refusal).unwrap_or(0)) => {
                answers.close_stalled();
                Err(Failure::Overloaded)
            }
            answer => answer,
        }
    }

    /// Lists keys.
    pub async fn list(&self, mut asked: List) -> Result<ListAnswer, Failure> {
        asked.options.waited.queue();
        let _turn = self.turn().await;
        let ask = || async {
            self.list
                .send(asked.clone())
                .await
                .unwrap_or(Err(ABANDONED))
        };
        let size = |page: &ListAnswer| {
            let values = page.keys.iter().filter_map(|listed| listed.state.as_ref());
            values.map(size_hint).sum()
        };
        self.ask_within_memory(ask, size).await
    }

    /// Makes and checks clocks; `None` until the node belongs to a ring.
    pub fn clocks(&self) -> Option<Arc<ClockCodec>> {
        self.clocks.load_full()
    }

    /// Whether the node should be sent requests.
    pub fn readiness(&self) -> Readiness {
        *self.readiness.borrow()
    }

    /// See [`cut_off`].
    pub async fn cut_off(&self) {
        cut_off(self.readiness.clone()).await;
    }

    /// Why the node does not serve yet.
    pub fn waiting_for(&self) -> Option<String> {
        self.standing.load().waiting.clone()
    }
}
