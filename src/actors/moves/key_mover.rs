//! Takes the keys of a changed rule through the steps of their move. Every node has this actor, and that of the ring's first
//! member does the work.
//!
//! Nothing of an attempt is saved. One that fails, or whose node is killed, is followed by another that copies all keys again.

use std::rc::Rc;
use std::time::Duration;

use actix::{
    Actor, AsyncContext, Context, Handler, Message, Recipient, ResponseFuture, WrapFuture,
};
use bytes::Bytes;
use slog::{debug, info};
use tokio::time::{Instant, sleep, timeout};

use super::changes::SourceChanges;
use super::copier::{KeyCopier, STEP_KEYS};
use super::members::{MoveReadiness, all_ready, own_readiness};
use super::obstacle::MoveObstacle;
use crate::actors::requests::request::Listed;
use crate::actors::requests::shard_coordinator::{MOVE_PAUSE, ShardAccess};
use crate::actors::ring::lifecycle::ProposeChange;
use crate::actors::sites::link::SiteLink;
use crate::actors::view::background::WorkKind;
use crate::actors::watch::rounds::RoundReader;
use crate::dynamo::record::ValueType;
use crate::dynamo::ring::{Change, KeyChange, KeyEngineKind, MoveStage, UpgradeStage};
use crate::limits::VALUE_BYTES;
use crate::shard::MoveStep;
use crate::wire::figures::MoveFigures;

/// How often the actor looks at the ring, and the pause after an attempt that has failed.
const TICK: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The further pause after a lack of room, since each check lists all keys.
const ROOM_PAUSE: Duration = Duration::from_secs(10);

/// The keys are closed once a round of their latest changes has taken less than this.
const SHORT_ROUND: Duration = Duration::from_millis(200);

/// After so many rounds they are closed anyway, since each round may just be slow.
const MOST_ROUNDS: usize = 20;

/// The keys are opened again if the switch is not due after such a time. Each further closing may take longer.
const CLOSED_MILLIS: [u64; 5] = [1000, 1000, 1500, 2000, 2500];

/// Any member opens keys that it has found closed for this long.
const ABANDONED_TIME: Duration = Duration::from_secs(3);

/// What a key takes on a disk beside its name and its value, and the factor for logs and tables that are not merged yet.
const KEY_OVERHEAD: u64 = 100;
const ROOM_FACTOR: u64 = 2;

#[derive(Debug, Clone)]
pub struct KeyMover {
    /// It does not ask the shard.
    pub rounds: RoundReader,
    pub shard: Rc<ShardAccess>,
    pub lifecycle: Recipient<ProposeChange>,
}

/// Asks whether this node is ready for the next step under the ring of this epoch.
#[derive(Debug, Message)]
#[rtype(result = "MoveReadiness")]
pub struct AnswerMove(pub u64);

impl Actor for KeyMover {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.spawn(self.clone().work().into_actor(self));
        ctx.spawn(self.clone().reopen_abandoned().into_actor(self));
    }
}

impl Handler<AnswerMove> for KeyMover {
    type Result = ResponseFuture<MoveReadiness>;

    fn handle(&mut self, AnswerMove(epoch): AnswerMove, _: &mut Self::Context) -> Self::Result {
        let node = self.rounds.0.clone();
        Box::pin(async move { own_readiness(&node, epoch).await })
    }
}

fn records(page: Vec<Listed>) -> Vec<Bytes> {
    page.into_iter()
        .map(|it| it.key.as_bytes().clone())
        .collect()
}

impl KeyMover {
    fn copier(&self) -> Option<KeyCopier> {
        Some(KeyCopier {
            ring: self
                .rounds
                .ring()
                .ok()
                .filter(|it| it.membership.keys.is_some())?,
            rounds: self.rounds.clone(),
            shard: self.shard.clone(),
        })
    }

    /// Tells operators what the move waits for.
    fn show(&self, change: impl FnOnce(&mut MoveFigures)) {
        change(&mut self.rounds.0.boards.moves().figures());
    }

    fn show_wait(&self, wait: Option<String>) {
        self.show(|it| it.waiting_for = wait.into_iter().collect());
    }

    async fn work(self) {
        let (node, mut unfit) = (&self.rounds.0, None);
        loop {
            sleep(TICK).await;
            let Some(mut copier) = self.copier() else {
                continue;
            };
            let is_in_charge = copier
                .ring
                .members
                .first()
                .is_some_and(|it| it.id == node.me());
            let outcome = if is_in_charge && !copier.table().moving_prefixes().is_empty() {
                self.attempt(&mut copier, unfit.take()).await
            } else if is_in_charge && !copier.table().leftovers.is_empty() {
                self.clean(&mut copier).await
            } else {
                Ok(())
            };
            self.show_wait(outcome.as_ref().err().map(ToString::to_string));
            let Err(why) = outcome else { continue };
            debug!(node.log, "move of keys postponed"; "error.message" => format!("waiting for {why}"));
            self.reopen().await;
            if let MoveObstacle::Unfit(record) = why {
                unfit = Some(record);
            } else if matches!(why, MoveObstacle::Room(..)) {
                sleep(ROOM_PAUSE).await;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn reopen_abandoned(self) {
        let mut closed = None;
        loop {
            sleep(TICK).await;
            let view = self.rounds.0.view.load();
            let table = view.key_table();
            closed.take_if(|(epoch, _)| *epoch != table.changed);
            if table.stage == MoveStage::Closed
                && closed
                    .get_or_insert_with(|| (table.changed, Instant::now()))
                    .1
                    .elapsed()
                    >= ABANDONED_TIME
            {
                self.reopen().await;
            }
        }
    }

    async fn reopen(&self) {
        if let Some(mut copier) = self
            .copier()
            .filter(|it| it.table().stage == MoveStage::Closed)
        {
            let _tried_again = self.decide(&mut copier, KeyChange::Reopen).await;
        }
    }

    /// Has the members decide a step, which fails after any other change of the ring. The copier then has the new ring.
    async fn decide(&self, copier: &mut KeyCopier, step: KeyChange) -> Result<(), MoveObstacle> {
        let epoch = copier.ring.epoch;
        let change = Change::Keys(step);
        let decided = self.lifecycle.send(ProposeChange { epoch, change }).await;
        let next = self
            .copier()
            .filter(|it| matches!(decided, Ok(Ok(_))) && it.ring.epoch == epoch + 1);
        *copier = next.ok_or(MoveObstacle::Ring)?;
        Ok(())
    }

    /// `unfit` is the key at which the previous attempt has ended.
    async fn attempt(
        &self,
        copier: &mut KeyCopier,
        unfit: Option<Bytes>,
    ) -> Result<(), MoveObstacle> {
        check_homes(copier).await?;
        if let Some(record) = unfit.filter(|it| copier.table().is_moving(it)) {
            copier.copy(vec![record]).await?;
        }
        let keys = match check_room(copier).await {
            Err(MoveObstacle::Room(..)) if copier.table().upgrade == UpgradeStage::OtherKeys => {
                return self.decide(copier, KeyChange::Stay).await;
            }
            checked => checked?,
        };
        self.decide(copier, KeyChange::Copy).await?;
        let log = &self.rounds.0.log;
        info!(log, "move of keys started"; "event.action" => "key-move-started", "quorate.keys.count" => keys);
        await_members(copier, RETRY_PAUSE).await?;
        let mut changes = SourceChanges::default();
        self.copy_all(copier, &mut changes, keys).await?;
        for millis in CLOSED_MILLIS {
            for _ in 0..MOST_ROUNDS {
                let round = Instant::now();
                catch_up(copier, &mut changes).await?;
                if round.elapsed() < SHORT_ROUND {
                    break;
                }
            }
            let (closing, time) = (Instant::now(), Duration::from_millis(millis));
            self.decide(copier, KeyChange::Close).await?;
            if let Ok(ended) = timeout(time, copy_the_rest(copier, &mut changes)).await {
                ended?;
                self.decide(copier, KeyChange::Switch).await?;
                info!(log, "keys moved"; "event.action" => "keys-moved",
                    "event.duration" => u64::try_from(closing.elapsed().as_nanos()).unwrap_or(u64::MAX));
                return Ok(());
            }
            self.decide(copier, KeyChange::Copy).await?;
            await_members(copier, RETRY_PAUSE).await?;
        }
        Err(MoveObstacle::Behind)
    }

    /// It also replaces or deletes the copies of earlier attempts.
    async fn copy_all(
        &self,
        copier: &KeyCopier,
        changes: &mut SourceChanges,
        keys: u64,
    ) -> Result<(), MoveObstacle> {
        let table = copier.table();
        let mut stored = copier.stored_keys(&table.moving_prefixes());
        let (mut done, mut with_conflicts) = (0, 0);
        changes.read(copier).await?;
        while let Some(mut page) = stored.next().await? {
            self.show_wait(Some(format!(
                "the keys to be copied ({done} of about {keys})"
            )));
            page.retain(|it| table.is_moving(it.key.as_bytes()));
            done += page.len();
            let bytes = page.iter().map(|it| it.bytes).sum();
            await_turn(copier, bytes).await;
            for some in records(page).chunks(STEP_KEYS) {
                with_conflicts += copier.copy(some.to_vec()).await?;
                changes.read(copier).await?;
            }
        }
        self.show(|it| it.keys_with_siblings = with_conflicts);
        self.show_wait(Some(
            "the latest changes of the keys to be copied".to_owned(),
        ));
        Ok(())
    }

    async fn clean(&self, copier: &mut KeyCopier) -> Result<(), MoveObstacle> {
        await_members(copier, RETRY_PAUSE).await?;
        self.show_wait(Some(
            "the moved keys to be deleted at their source".to_owned(),
        ));
        let mut stored = copier.stored_keys(&copier.table().leftover_prefixes());
        while let Some(page) = stored.next().await? {
            let bytes = KEY_OVERHEAD * page.len() as u64;
            await_turn(copier, bytes).await;
            copier.clean(records(page)).await?;
        }
        self.decide(copier, KeyChange::Cleaned).await?;
        info!(self.rounds.0.log, "move of keys ended"; "event.action" => "key-move-ended");
        Ok(())
    }
}

/// A home opens only while the lists of the sites are equal, and a switch changes the list. So keys move only once their
/// home is open, in whichever site. The upgrade does not wait for a silent site, since its keys pause meanwhile.
async fn check_homes(copier: &KeyCopier) -> Result<(), MoveObstacle> {
    let (ring, is_upgrade) = (
        &copier.ring,
        copier.table().upgrade == UpgradeStage::StrongKeys,
    );
    for (prefix, site) in ring.moving_homes() {
        let is_open = if ring.membership.linking.iter().any(|it| it.name == *site) {
            ring.closed_home().is_none()
        } else {
            let link = SiteLink::new(copier.node().clone());
            link.has_opened(site, prefix).await.unwrap_or(is_upgrade)
        };
        if !is_open {
            return Err(MoveObstacle::Home(prefix.clone()));
        }
    }
    Ok(())
}

/// Checks that each member could take all moving keys, and that the list shows none which the ring cannot hold. Returns
/// their number.
async fn check_room(copier: &KeyCopier) -> Result<u64, MoveObstacle> {
    let (free, table) = (
        all_ready(copier.node(), &copier.ring).await?,
        copier.table(),
    );
    let mut stored = copier.stored_keys(&table.moving_prefixes());
    let (mut keys, mut bytes) = (0, 0);
    while let Some(page) = stored.next().await? {
        for listed in page.iter().filter(|it| table.is_moving(it.key.as_bytes())) {
            let record = listed.key.as_bytes();
            let is_doubtful = listed.types.contains(&Some(ValueType::Stream))
                || listed.bytes > VALUE_BYTES as u64;
            if is_doubtful && table.holder_of(record) == KeyEngineKind::Shard {
                copier
                    .read(KeyEngineKind::Shard, std::slice::from_ref(record))
                    .await?;
            }
            keys += 1;
            bytes += ROOM_FACTOR * (KEY_OVERHEAD + record.len() as u64 + listed.bytes);
        }
    }
    let lacking = free.into_iter().find(|(_, free)| *free < bytes);
    lacking.map_or(Ok(keys), |(member, _)| {
        Err(MoveObstacle::Room(member, bytes))
    })
}

/// Former strong keys are not paced, since nobody can use them until they have moved.
async fn await_turn(copier: &KeyCopier, bytes: u64) {
    if copier.table().upgrade != UpgradeStage::StrongKeys {
        (copier.node().background.turn(WorkKind::Transfers, bytes)).await;
    }
}

/// A member may take a moment to get a new ring, or to deliver a hint.
async fn await_members(copier: &KeyCopier, time: Duration) -> Result<(), MoveObstacle> {
    let until = Instant::now() + time;
    loop {
        match all_ready(copier.node(), &copier.ring).await {
            Err(_) if Instant::now() < until => sleep(MOVE_PAUSE).await,
            outcome => return outcome.map(drop),
        }
        copier.check_ring()?;
    }
}

/// Copies the keys that have changed so far. If it is cancelled, those that it may not have copied stay due.
async fn catch_up(copier: &KeyCopier, changes: &mut SourceChanges) -> Result<(), MoveObstacle> {
    changes.read(copier).await?;
    let due = Vec::from_iter(changes.due.iter().cloned());
    for (step, some) in due.chunks(STEP_KEYS).enumerate() {
        // The logs are short, so a long round must read them too.
        if step > 0 {
            changes.read(copier).await?;
        }
        copier.copy(some.to_vec()).await?;
        for record in some {
            changes.due.remove(record);
        }
    }
    Ok(())
}

/// Makes the target equal to the source, once the keys are closed.
async fn copy_the_rest(
    copier: &KeyCopier,
    changes: &mut SourceChanges,
) -> Result<(), MoveObstacle> {
    await_members(copier, ABANDONED_TIME).await?;
    copier.ask_shard(MoveStep::Check).await?;
    catch_up(copier, changes).await
}
