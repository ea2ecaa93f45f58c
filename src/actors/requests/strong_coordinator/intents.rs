//! Ends the transactions on strong keys that their coordinators have abandoned (P21). Any node may do so at any time, also
//! beside others: a transaction that is still alive is at worst aborted, and runs again.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{KeyStrong, random_id};
use crate::actors::requests::coordinator::KeyOperation;
use crate::actors::requests::other_sites::home_of;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::request::{
    AnswerTo, Applied, Failure, Options, Write, WriteAnswer, WriteOperation,
};
use crate::dynamo::command::Returned;
use crate::dynamo::key::Key;
use crate::dynamo::sites::KeyUse;
use crate::dynamo::update::{IntentStep, LockHolder};
use crate::dynamo::version::{AnchorVerdict, Intent};
use crate::threads::PerThread;
use crate::wire::home::{HomeAnswer, HomeRequest};
use crate::wire::state::decode_state_or_excerpt;
use crate::wire::trace::TraceId;

/// How many keys of a verdict apply their intents at once.
const KEYS_AT_ONCE: usize = 64;

/// How many outcomes a thread remembers, so that the keys of one transaction do not all ask its anchor.
const KNOWN_OUTCOMES: usize = 64;

const NO_ANSWER: Failure = Failure::DeadlineExceeded(Applied::No);

thread_local! {
    /// The latest transactions that this thread has asked about, each with whether it has committed.
    static OUTCOMES: PerThread<VecDeque<(u128, bool)>> = const { PerThread::empty() };
}

/// Takes the steps that end abandoned transactions. Each step may take `time`.
#[derive(Debug, Clone)]
pub struct IntentResolver {
    pub router: ReplicaRouter,
    pub time: Duration,
}

impl IntentResolver {
    /// Applies or drops the key's intent. Returns the key's verdicts, and the transaction that is left to its coordinator
    /// since it still holds the key's lock.
    pub async fn end_intent(
        &self,
        key: &Key,
    ) -> Result<(Vec<AnchorVerdict>, Option<u128>), Failure> {
        let Some(found) = self.take(key.as_bytes(), IntentStep::Inspect).await? else {
            return Ok((Vec::new(), None));
        };
        let state = decode_state_or_excerpt(&found.state).or(Err(NO_ANSWER))?;
        let is_alive = |id: u128| matches!(found.returned.last(), Some(Returned::Lock(it)) if it.lease == Some(LockHolder::transaction_of(id)));
        let mut marks = state.ledger.map_or_default(|it| it.marks.clone());
        if let Some(intent) = marks.intent.take_if(|it| !is_alive(it.id)) {
            let (id, applies) = (intent.id, self.has_committed(&intent).await?);
            self.take(key.as_bytes(), IntentStep::End { id, applies })
                .await?;
        }
        let applying = marks.verdicts.pop_if(|it| is_alive(it.id));
        let alive = applying.map(|it| it.id).or(marks.intent.map(|it| it.id));
        Ok((marks.verdicts, alive))
    }

    /// Ends the key's intent and its verdicts. A verdict goes only after a majority has each of its writes, since an
    /// intent without a verdict is dropped. Returns the transaction that stays, since it is alive.
    pub async fn end_all(&self, key: &Key) -> Result<Option<u128>, Failure> {
        let (verdicts, alive) = self.end_intent(key).await?;
        for AnchorVerdict { id, others } in &verdicts {
            let step = IntentStep::End {
                id: *id,
                applies: true,
            };
            let apply = async |other| self.take(other, step.clone()).await.map(drop);
            stream::iter(others)
                .map(Ok)
                .try_for_each_concurrent(KEYS_AT_ONCE, apply)
                .await?;
        }
        if !verdicts.is_empty() {
            let finished = verdicts.iter().map(|it| it.id).collect();
            self.take(key.as_bytes(), IntentStep::Forget(finished))
                .await?;
        }
        Ok(alive)
    }

    /// An anchor that is no longer strong had no verdict left when its rule ended.
    async fn has_committed(
        &self,
        &Intent { id, ref anchor, .. }: &Intent,
    ) -> Result<bool, Failure> {
        let find =
            |all: &mut VecDeque<(u128, bool)>| all.iter().find(|it| it.0 == id).map(|it| it.1);
        if let Some(known) = OUTCOMES.with(|it| it.with(VecDeque::new, find)) {
            return Ok(known);
        }
        let answer = self.take(anchor, IntentStep::Abort { id }).await?;
        let has_committed =
            answer.is_some_and(|it| it.returned.first() == Some(&Returned::Number(1)));
        let note = |all: &mut VecDeque<_>| {
            all.push_front((id, has_committed));
            all.truncate(KNOWN_OUTCOMES);
        };
        OUTCOMES.with(|it| it.with(VecDeque::new, note));
        Ok(has_committed)
    }

    /// Has a key's holder take a step, in whichever site is now its home. Returns `None` if the key is not strong.
    async fn take(&self, key: &Bytes, step: IntentStep) -> Result<Option<WriteAnswer>, Failure> {
        let (key, view) = (
            Key::new(key.clone()).or(Err(NO_ANSWER))?,
            self.router.view(),
        );
        view.ring_to_serve().ok_or(Failure::NotServing)?;
        if !view.is_strong(&key) {
            return Ok(None);
        }
        let options = Options::new(TraceId::given_or_new(None));
        let home = home_of(&view, &key, KeyUse::Write, &options).map_err(Failure::Site)?;
        let (operation, (reply, answer)) = (WriteOperation::of_step(key, step), oneshot::channel());
        let (deadline, reply) = (Instant::now() + self.time, AnswerTo::from(reply));
        if let Some((home, sites)) = home.zip(self.router.sites().get()) {
            let request = (home, HomeRequest::Write(operation.into()), &options);
            sites.forward(request, deadline, HomeAnswer::of_write, reply);
        } else {
            let (router, write) = (self.router.clone(), Write { operation, options });
            let refuse = |_, _, _, reply: AnswerTo<_>| reply.send(Err(Failure::NotStrong));
            KeyStrong::write(router, write, random_id(), deadline, reply, refuse).start();
        }
        answer.await.unwrap_or(Err(NO_ANSWER)).map(Some)
    }
}
