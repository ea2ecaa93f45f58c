//! The steps before the mint: the check of the members' versions, the value's expiry, and the read
//! that decides conditions.

use actix::prelude::{Actor, ActorFutureExt, AsyncContext, Context, WrapFuture};
use tokio::sync::oneshot;

use super::WriteCoordinator;
use crate::actors::requests::read_coordinator::ReadCoordinator;
use crate::actors::requests::request::{Failure, Read, ReadAnswer, Write};
use crate::dynamo::version::{Body, Clock, Condition, WriteKind};
use crate::wire::peer::{EXACT, EXPIRY};

impl WriteCoordinator {
    pub(super) fn begin(&mut self, ctx: &mut Context<Self>) {
        let expires = self.expiry().is_some();
        let needs = [self.is_exact().then_some(EXACT), expires.then_some(EXPIRY)];
        let mut needs = needs.into_iter().flatten();
        if let Some(member) = needs.find_map(|capability| self.router.lacks(capability)) {
            return self.fail(Failure::MemberTooOld(member), ctx);
        }
        self.with_time(expires, ctx, move |act, ctx| {
            if expires {
                act.write.body = Body::of(act.write.body.value().cloned(), act.expiry());
            }
            if act.reads_first() {
                act.read_first(ctx);
            } else {
                act.plan_mint(ctx);
            }
        });
    }

    fn expiry(&self) -> Option<u64> {
        self.write.expiry(self.view.ring.as_ref()?, self.now)
    }

    /// Continues with `then`. If the time is needed, sets it first, or fails if it stays unknown.
    fn with_time(
        &mut self,
        is_needed: bool,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Self, &mut Context<Self>) + 'static,
    ) {
        if !is_needed {
            return then(self, ctx);
        }
        let time = self.router.time().clone();
        let known = async move { time.wait().await }.into_actor(self);
        ctx.spawn(known.map(|now, act, ctx| match now {
            Some(now) => {
                act.now = now;
                then(act, ctx);
            }
            None => act.fail(Failure::TimeUnknown, ctx),
        }));
    }

    /// Only a plain put with a clock needs no quorum read. An `Idempotency-Key` needs one to find
    /// an earlier attempt.
    pub(super) fn reads_first(&self) -> bool {
        let Write {
            kind,
            clock,
            condition,
            request,
            ..
        } = &self.write;
        let is_plain = *kind == WriteKind::Put && *condition == Condition::Any && clock.is_some();
        !is_plain || request.is_some()
    }

    pub(super) fn is_exact(&self) -> bool {
        matches!(self.write.condition, Condition::Exactly(_))
    }

    pub(super) fn read_first(&self, ctx: &mut Context<Self>) {
        let (sender, seen) = oneshot::channel();
        let read = Read {
            key: self.write.key.clone(),
            options: self.write.options.clone(),
        };
        ReadCoordinator::for_write(self.router.clone(), read, self.deadline, sender).start();
        let arrived = seen.into_actor(self).map(|seen, act, ctx| match seen {
            Ok(Ok(seen)) => {
                // A put without a condition replaces values whether they have expired or not.
                let is_blind =
                    act.write.kind == WriteKind::Put && act.write.condition == Condition::Any;
                let needs_time = !is_blind && seen.state.has_ends();
                act.with_time(needs_time, ctx, |act, ctx| act.read_outcome(seen, ctx));
            }
            Ok(Err(failure)) => act.fail(failure, ctx),
            Err(_gone) => act.fail(Failure::NotServing, ctx),
        });
        ctx.spawn(arrived);
    }

    fn read_outcome(&mut self, seen: ReadAnswer, ctx: &mut Context<Self>) {
        let known = |clock: &Option<Clock>| {
            let mut clock = clock.iter();
            clock.all(|clock| seen.state.context.covers_all(&clock.seen))
        };
        let retried = seen.state.written_by(self.request.id).is_some();
        let shown = seen.state.at(self.now);
        let refused = match self.write.kind {
            _ if retried => None,
            _ if !self.write.condition.holds(&shown) => {
                Some(Failure::ConditionFailed(shown.into_owned(), seen.acks))
            }
            WriteKind::Create if shown.is_live() => {
                Some(Failure::AlreadyExists(shown.into_owned(), seen.acks))
            }
            WriteKind::Delete if !shown.is_live() && known(&self.write.clock) => {
                Some(Failure::NotFound(Clock::of(&seen.state), seen.acks))
            }
            WriteKind::Create | WriteKind::Put | WriteKind::Delete => None,
        };
        if let Some(failure) = refused {
            return self.fail(failure, ctx);
        }
        self.first_read = Some((seen.state, seen.acks));
        self.plan_mint(ctx);
    }
}
