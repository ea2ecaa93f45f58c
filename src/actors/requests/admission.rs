//! Admits as many requests as the node allows, and starts a coordinator for each. Every key of a request is
//! admitted by itself.

use std::rc::Rc;
use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, Handler, Message, ResponseFuture};
use tokio::time::{Instant, timeout_at};

use crate::actors::requests::action_log::{ActionLog, LoggedOperation};
use crate::actors::requests::action_sample::SAMPLE_PERIOD;
use crate::actors::requests::chunk::{ChunkOrigin, OpenChunk};
use crate::actors::requests::in_flight::{InFlight, RequestPermit};
use crate::actors::requests::other_sites::{OtherSites, home_of};
use crate::actors::requests::read_coordinator::KeyRead;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::request::{
    AnswerTo, Failure, List, ListAnswer, Options, Read, ReadAnswer, Write, WriteAnswer,
};
use crate::actors::requests::request::{Applied, Protocol};
use crate::actors::requests::sample::SampledRequest;
use crate::actors::requests::shard_coordinator::MOVE_PAUSE;
use crate::actors::requests::shard_coordinator::{KeyOnShard, ShardAccess};
use crate::actors::requests::shard_list::EngineLists;
use crate::actors::requests::write_coordinator::KeyWrite;
use crate::actors::view::background::Background;
use crate::actors::view::deferred::Deferred;
use crate::actors::view::replica::UNBOUNDED;
use crate::dynamo::key::Key;
use crate::dynamo::record::Wanted;
use crate::dynamo::sites::{KeyUse, SiteRefusal, SiteStage};
use crate::dynamo::version::RequestId;
use crate::metrics::operations::Operation;
use crate::wire::home::{HomeAnswer, HomeRequest};

/// How long a client waits at most.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadlines {
    /// For a read.
    pub read: Duration,
    /// For a write.
    pub write: Duration,
}

/// One per worker thread.
pub struct Admission {
    router: ReplicaRouter,
    in_flight: InFlight,
    deadlines: Deadlines,
    background: Background,
    actions: ActionLog,
    /// Distinguishes the requests that brought no `Idempotency-Key`: random, then counted up.
    next_request: u128,
    /// Numbers the requests for the sample.
    arrivals: u64,
    reads: OpenChunk<KeyRead>,
    writes: OpenChunk<KeyWrite>,
    shard: Option<Rc<ShardAccess>>,
}

/// Starts the last coordinators once the mailbox is empty.
#[derive(Message)]
#[rtype(result = "()")]
struct StartChunks;

impl Admission {
    /// The admission of one worker. It reports latency to `background` and outcomes to `actions`.
    /// `salt` is random.
    pub fn new(
        router: ReplicaRouter,
        in_flight: InFlight,
        deadlines: Deadlines,
        (background, actions): (Background, ActionLog),
        salt: u128,
    ) -> Self {
        Self {
            router,
            in_flight,
            deadlines,
            background,
            actions,
            next_request: salt,
            arrivals: (salt >> 64) as u64,
            reads: OpenChunk::new(),
            writes: OpenChunk::new(),
            shard: None,
        }
    }

    /// Adds the way to other sites.
    #[must_use]
    pub fn with_sites(self, sites: OtherSites) -> Self {
        self.router.sites().get_or_init(|| sites);
        self
    }

    /// Adds the way to the shard, if the node has one.
    #[must_use]
    pub fn with_shard(mut self, shard: Option<ShardAccess>) -> Self {
        self.shard = shard.map(Rc::new);
        self
    }

    /// `None` for a key on the ring.
    fn on_shard(&self, key: &Key, options: &Options) -> Result<Option<KeyOnShard>, Failure> {
        if first_attempt(options)
            .is_some_and(|it| it.elapsed() + 5 * MOVE_PAUSE >= self.deadlines.write)
        {
            return Err(Failure::DeadlineExceeded(Applied::No));
        }
        (self.shard.as_ref()).map_or(Ok(None), |it| it.key(&self.router.view(), key))
    }

    /// The shard takes the commands of Redis clients only as they were sent.
    fn place_of(&self, write: &Write) -> Result<Option<KeyOnShard>, Failure> {
        match self.on_shard(&write.operation.key, &write.options) {
            Ok(Some(_))
                if write.options.protocol == Protocol::Redis
                    && !write.operation.op.commands().is_empty() =>
            {
                Err(Failure::Moved)
            }
            place => place,
        }
    }

    /// A request that will be sent again is not counted yet.
    fn refuse_unplaced<T: 'static>(
        &self,
        operation: Operation,
        failure: Failure,
    ) -> Deferred<Result<T, Failure>> {
        if !matches!(failure, Failure::Moved) {
            self.in_flight.counts().ended(operation, (&failure).into());
        }
        refuse(None, |_, _, _| {}, failure)
    }

    /// A request on a strong or a moving key has the time of a write.
    fn deadline_of(
        &self,
        (began, time): (Instant, Duration),
        options: &Options,
        is_strong: bool,
    ) -> Instant {
        match first_attempt(options) {
            Some(first) => first + self.deadlines.write,
            None if is_strong => began + self.deadlines.write,
            None => began + time,
        }
    }

    fn start_chunks_later(&self, ctx: &mut Context<Self>) {
        if self.reads.is_empty() && self.writes.is_empty() {
            ctx.notify(StartChunks);
        }
    }

    fn push_write(&mut self, write: Write, deadline: Instant, ends: AnswerTo<WriteAnswer>) {
        self.next_request = self.next_request.wrapping_add(1);
        let anonymous = RequestId {
            id: self.next_request,
            fingerprint: 0,
        };
        let (origin, router) = (ChunkOrigin::of(&write.options), self.router.clone());
        let write = KeyWrite::new(router, write, anonymous, deadline, ends);
        self.writes.push(origin, Box::new(write));
    }

    fn take_permit(&mut self, request: &SampledRequest) -> Result<RequestPermit, Failure> {
        self.arrivals = self.arrivals.wrapping_add(1);
        self.in_flight.sample().arrived(request, self.arrivals);
        let permit = if self.router.view().ring_to_serve().is_none() {
            Err(Failure::NotServing)
        } else {
            self.in_flight.take().ok_or(Failure::Overloaded)
        };
        if permit.is_ok() {
            (self.router).admitted(2 * self.in_flight.count() > self.in_flight.capacity());
        }
        if let Err(failure) = &permit {
            self.in_flight
                .counts()
                .ended(request.operation, failure.into());
        }
        permit
    }
}

impl Actor for Admission {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(UNBOUNDED);
        if self.actions.is_sampled() {
            ctx.run_interval(SAMPLE_PERIOD, |it, _| it.actions.end_period());
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.actions.end_period();
    }
}

impl Handler<StartChunks> for Admission {
    type Result = ();

    fn handle(&mut self, _: StartChunks, _: &mut Self::Context) {
        self.reads.start();
        self.writes.start();
    }
}

impl Handler<Read> for Admission {
    type Result = Deferred<Result<ReadAnswer, Failure>>;

    fn handle(&mut self, read: Read, ctx: &mut Self::Context) -> Self::Result {
        let on_shard = match self.on_shard(&read.key, &read.options) {
            Ok(place) => place,
            Err(failure) => return self.refuse_unplaced(Operation::Get, failure),
        };
        let action = self.actions.read(&read);
        let request = SampledRequest::new(Operation::Get, read.key.as_bytes(), &read.options);
        let permit = match self.take_permit(&request) {
            Ok(permit) => permit,
            Err(failure) => return refuse(action, LoggedOperation::read_ends, failure),
        };
        let (reply, deferred) = Deferred::new();
        let view = self.router.view();
        // A rejoin exports the parts of a huge key from the copy in its closed site.
        let is_saved = matches!(read.wanted, Wanted::Part(_))
            && view
                .linking()
                .is_some_and(|it| it.stage == SiteStage::Closed);
        let is_fresh = read.options.strict || read.options.monotonic;
        let usage = if on_shard.as_ref().map_or(is_fresh, |_| !is_saved) {
            KeyUse::FreshRead
        } else {
            KeyUse::Read
        };
        let home = home_of(&view, &read.key, usage, &read.options);
        let (began, background) = (request.began, self.background.clone());
        let is_strong = on_shard.is_some();
        let deadline = self.deadline_of((began, self.deadlines.read), &read.options, is_strong);
        let is_local = home == Ok(None);
        let ends = AnswerTo::new(move |answer, waits| {
            if matches!(answer, Err(Failure::Moved)) {
                return reply.send(answer);
            }
            let took = began.elapsed();
            permit.release(&request, &answer, (took, waits));
            if is_local && counts_as_served(&answer) {
                background.read_answered(took);
            }
            if let Some(action) = action {
                action.read_ends(&answer, took);
            }
            reply.send(answer);
        });
        match (home, self.router.sites().get()) {
            (Ok(Some(home)), Some(sites)) => {
                let request = (
                    home,
                    HomeRequest::Read(read.key, read.wanted),
                    &read.options,
                );
                sites.forward(request, deadline, HomeAnswer::of_read, ends);
            }
            (Ok(_), _) => {
                self.start_chunks_later(ctx);
                let (origin, router) = (ChunkOrigin::of(&read.options), self.router.clone());
                if let Some(key) = on_shard {
                    key.read(read, deadline, ends);
                } else {
                    self.reads
                        .push(origin, Box::new(KeyRead::new(router, read, deadline, ends)));
                }
            }
            (Err(why), _) => ends.send(Err(Failure::Site(why))),
        }
        deferred
    }
}

impl Handler<Write> for Admission {
    type Result = Deferred<Result<WriteAnswer, Failure>>;

    fn handle(&mut self, mut write: Write, ctx: &mut Self::Context) -> Self::Result {
        let on_shard = match self.place_of(&write) {
            Ok(place) => place,
            Err(failure) => return self.refuse_unplaced(write.counted_as(), failure),
        };
        let action = self.actions.write(&write);
        let key = write.operation.key.as_bytes();
        let request = SampledRequest::new(write.counted_as(), key, &write.options);
        let permit = match self.take_permit(&request) {
            Ok(permit) => permit,
            Err(failure) => return refuse(action, LoggedOperation::write_ends, failure),
        };
        let (reply, deferred) = Deferred::new();
        let (began, background) = (request.began, self.background.clone());
        let (key, sites) = (&write.operation.key, write.options.sites);
        let view = self.router.view();
        let home = home_of(&view, key, KeyUse::Write, &write.options).map_err(Failure::Site);
        let is_strong = on_shard.is_some();
        let home = if write.options.needs_strong && !is_strong {
            Err(Failure::NotStrong)
        } else {
            home
        };
        let deadline = self.deadline_of((began, self.deadlines.write), &write.options, is_strong);
        let is_local = matches!(home, Ok(None)) && sites <= 1;

        let mut ends = AnswerTo::new(move |answer, waits| {
            if matches!(answer, Err(Failure::Moved)) {
                return reply.send(answer);
            }
            let took = began.elapsed();
            permit.release(&request, &answer, (took, waits));
            if is_local && counts_as_served(&answer) {
                background.write_answered(took);
            }
            if let Some(action) = action {
                action.write_ends(&answer, took);
            }
            reply.send(answer);
        });
        match (home, self.router.sites().get()) {
            (Ok(Some(home)), Some(others)) => {
                let request = (
                    home,
                    HomeRequest::Write(write.operation.into()),
                    &write.options,
                );
                others.forward(request, deadline, HomeAnswer::of_write, ends);
            }
            (Ok(_), others) => {
                if let Some(others) = others.as_ref().filter(|_| sites > 1) {
                    // The wait relies on W replicas, should the deciding one fail.
                    write.options.quorum = write
                        .options
                        .quorum
                        .max(Some(self.router.write_quorum(None)));
                    ends = others.after(sites, deadline, ends);
                }
                self.start_chunks_later(ctx);
                match on_shard {
                    Some(key) => key.write(write, deadline, ends),
                    None => self.push_write(write, deadline, ends),
                }
            }
            (Err(failure), _) => ends.send(Err(failure)),
        }
        deferred
    }
}

impl Handler<List> for Admission {
    type Result = ResponseFuture<Result<ListAnswer, Failure>>;

    fn handle(&mut self, list: List, _ctx: &mut Self::Context) -> Self::Result {
        let request = SampledRequest::new(Operation::List, &list.range.prefix, &list.options);
        let (actions, options, began) = (self.actions.clone(), list.options.clone(), request.began);
        let view = self.router.view();
        let lacking = view.linking().filter(|it| it.stage.is_incomplete());
        let permit = if lacking.is_some_and(|it| it.list.shared.overlaps(&list.range.prefix)) {
            Err(Failure::Site(SiteRefusal::Copying))
        } else {
            self.take_permit(&request)
        };
        let Deadlines { read, write } = self.deadlines;
        let until = began + read / 2;
        let traffic = self.in_flight.traffic().clone();
        let values = list.limit * usize::from(list.with_values);
        let listing = EngineLists {
            shard: self.shard.clone(),
            router: self.router.clone(),
            list,
            with_copies: false,
        };
        Box::pin(async move {
            let answer = match permit {
                Ok(permit) => {
                    let answer = match timeout_at(until, traffic.collect_page(values)).await {
                        Ok(_held) => listing.page(began + read, began + write).await,
                        Err(_elapsed) => Err(Failure::Overloaded),
                    };
                    permit.release(&request, &answer, (began.elapsed(), None));
                    answer
                }
                Err(failure) => Err(failure),
            };
            actions.list_ends(&options, &answer, began.elapsed());
            answer
        })
    }
}

/// When a request that has met a move was first sent.
fn first_attempt(options: &Options) -> Option<Instant> {
    options.waited.queued.filter(|_| options.has_met_move)
}

fn refuse<T: 'static>(
    action: Option<LoggedOperation>,
    ends: fn(LoggedOperation, &Result<T, Failure>, Duration),
    failure: Failure,
) -> Deferred<Result<T, Failure>> {
    let answer = Err(failure);
    if let Some(action) = action {
        ends(action, &answer, Duration::ZERO);
    }
    let (reply, deferred) = Deferred::new();
    reply.send(answer);
    deferred
}

/// Whether the latency reflects the node's load. A refusal is quick however busy the node is.
fn counts_as_served<T>(answer: &Result<T, Failure>) -> bool {
    matches!(answer, Ok(_) | Err(Failure::DeadlineExceeded(_)))
}

#[cfg(test)]
pub(crate) mod tests;
