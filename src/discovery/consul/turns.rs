//! Lets one new node join at a time, with a lock in Consul. The lock only avoids competing
//! proposals. Safety does not depend on it, because the ring's consensus orders the joins.

use std::rc::Rc;
use std::time::Duration;

use slog::{Logger, info, warn};
use tokio::time::Instant;

use super::join_lock::{Hold, JoinLock, NoAnswer, Release};
use super::repeated_error::RepeatedError;
use super::{ConsulContext, pause};
use crate::discovery::Permitted;
use crate::dynamo::membership::lifecycle::{NodeState, Permission};

/// The catalogue must list this node for this long before it founds a cluster. If Consul has lost
/// its data, the running nodes register again within that time.
const CALM: Duration = Duration::from_secs(5);
/// How long a node may hold the lock without having become a member.
const MAX_TURN: Duration = Duration::from_mins(1);
/// How long it then waits before it tries again.
const STEP_BACK: Duration = Duration::from_secs(10);

/// Holds the lock while the node joins, and publishes its permission, until the node stops.
pub(super) async fn take(context: Rc<ConsulContext>) {
    let (lock, surroundings) = (
        JoinLock::start(context.settings.clone()),
        &context.surroundings,
    );
    let mut errors = RepeatedError::new(surroundings.log.clone(), "join lock");
    let (mut turn, mut published) = (LockTurn::default(), None);
    loop {
        let state = (surroundings.state)();
        let (now, since) = (Instant::now(), context.view.borrow().since);
        match turn.next(state, now) {
            JoinLockStep::Hold => {
                let answer = lock.send(Hold).await.unwrap_or(Err(NoAnswer));
                errors.note(&answer);
                turn.answered(answer, state, now, &surroundings.log);
            }
            JoinLockStep::Release => drop(lock.send(Release).await),
            JoinLockStep::Rest => {}
        }
        let permission = Permission {
            found: since.is_some_and(|since| now - since >= CALM),
            join: turn.held_since.is_some() && since.is_some(),
        };
        if published.replace(permission) != Some(permission) {
            surroundings.permitted.do_send(Permitted(permission));
        }
        pause(context.surroundings.dice).await;
    }
}

/// What to do about the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JoinLockStep {
    Hold,
    Release,
    Rest,
}

/// Whether this node has the lock, and when it may try again.
#[derive(Debug, Default)]
struct LockTurn {
    held_since: Option<Instant>,
    not_before: Option<Instant>,
    /// Whether Consul may still believe that this node has it.
    asked: bool,
}

impl LockTurn {
    fn next(&mut self, state: NodeState, now: Instant) -> JoinLockStep {
        match state {
            NodeState::New if self.held_since.is_some_and(|since| now - since >= MAX_TURN) => {
                self.held_since = None;
                self.not_before = Some(now + STEP_BACK);
                JoinLockStep::Release
            }
            NodeState::New | NodeState::Pending if self.not_before.is_some_and(|at| now < at) => {
                JoinLockStep::Rest
            }
            NodeState::New | NodeState::Pending => {
                self.asked = true;
                JoinLockStep::Hold
            }
            NodeState::Ready | NodeState::Leaving => {
                self.held_since = None;
                if std::mem::take(&mut self.asked) {
                    JoinLockStep::Release
                } else {
                    JoinLockStep::Rest
                }
            }
        }
    }

    /// Records Consul's answer. Without a confirmation, the lock counts as lost.
    fn answered(
        &mut self,
        answer: Result<bool, NoAnswer>,
        state: NodeState,
        now: Instant,
        log: &Logger,
    ) {
        let held = answer.unwrap_or(false);
        match (self.held_since, held) {
            (None, true) => {
                info!(log, "join lock acquired"; "event.action" => "lock-taken");
                self.held_since = Some(now);
            }
            (Some(_), false) => {
                warn!(log, "join lock lost"; "event.action" => "lock-lost",
                    "service.state" => %state);
                self.held_since = None;
            }
            (Some(_), true) | (None, false) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quiet() -> Logger {
        Logger::root(slog::Discard, slog::o!())
    }

    #[tokio::test]
    async fn the_lock_is_held_while_new_and_pending_and_given_back_when_ready() {
        let (mut turn, now) = (LockTurn::default(), Instant::now());
        assert_eq!(turn.next(NodeState::New, now), JoinLockStep::Hold);
        turn.answered(Ok(false), NodeState::New, now, &quiet());
        assert_eq!(turn.held_since, None);
        turn.answered(Ok(true), NodeState::New, now, &quiet());
        assert_eq!(turn.held_since, Some(now));
        let later = now + MAX_TURN * 2;
        assert_eq!(turn.next(NodeState::Pending, later), JoinLockStep::Hold);
        assert_eq!(turn.next(NodeState::Ready, later), JoinLockStep::Release);
        assert_eq!(turn.next(NodeState::Ready, later), JoinLockStep::Rest);
    }

    #[tokio::test]
    async fn a_lock_that_is_not_confirmed_is_lost_at_once() {
        for lost in [Ok(false), Err(NoAnswer)] {
            let (mut turn, now) = (LockTurn::default(), Instant::now());
            turn.answered(Ok(true), NodeState::New, now, &quiet());
            turn.answered(lost, NodeState::New, now, &quiet());
            assert_eq!(turn.held_since, None, "{lost:?}");
        }
    }

    #[tokio::test]
    async fn a_node_that_gets_nowhere_lets_others_try() {
        let (mut turn, now) = (LockTurn::default(), Instant::now());
        turn.answered(Ok(true), NodeState::New, now, &quiet());
        let late = now + MAX_TURN;
        assert_eq!(turn.next(NodeState::New, late), JoinLockStep::Release);
        assert_eq!(turn.next(NodeState::New, late), JoinLockStep::Rest);
        assert_eq!(
            turn.next(NodeState::New, late + STEP_BACK),
            JoinLockStep::Hold
        );
    }
}
