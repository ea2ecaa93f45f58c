//! Counts the commands that the transaction of one connection has queued.
//!
//! Only EXEC frees them. So while their pool is full, one transaction at a time has the overdraft and
//! runs to its end, and the connections of the other large ones are not read.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::time::{Instant, Sleep, sleep};

use crate::limits::{BytePool, PoolCharge, PoolOverdraft, REDIS_FULL_TIMEOUT, UNCOUNTED_BYTES};

/// The interval at which a transaction that has used up its time checks whether others wait.
const RECHECK: Duration = Duration::from_secs(1);

enum TransactionTurn {
    None,
    Awaited(LocalBoxFuture<'static, PoolOverdraft>),
    /// The alarm rings when its time is used up.
    Queuing(PoolOverdraft, Pin<Box<Sleep>>),
    /// The transaction has ended, and its commands run.
    Running {
        _overdraft: PoolOverdraft,
    },
}

/// Counts the memory of the commands that one connection has queued between MULTI and EXEC.
pub(super) struct TransactionMeter {
    pool: BytePool,
    charge: PoolCharge,
    turn: TransactionTurn,
}

impl TransactionMeter {
    pub(super) fn new(pool: BytePool) -> Self {
        Self {
            charge: pool.charge(0),
            pool,
            turn: TransactionTurn::None,
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        matches!(self.turn, TransactionTurn::None) && self.charge.bytes() == 0
    }

    /// Whether the connection may take more commands.
    pub(super) fn has_room(&self) -> bool {
        matches!(
            self.turn,
            TransactionTurn::None | TransactionTurn::Queuing(..)
        )
    }

    /// Counts the bytes of the open transaction, if there is one. It waits for its turn if it has
    /// grown, or if a large command is `announced`.
    pub(super) fn update(&mut self, queued: Option<usize>, announced: usize, is_running: bool) {
        let must_wait = |queued: usize| {
            queued + announced >= self.charge.bytes() + UNCOUNTED_BYTES && self.pool.is_full()
        };
        self.turn = match std::mem::replace(&mut self.turn, TransactionTurn::None) {
            TransactionTurn::None if queued.is_some_and(must_wait) => {
                let pool = self.pool.clone();
                TransactionTurn::Awaited(Box::pin(async move { pool.overdraft().await }))
            }
            turn if queued.is_some() => turn,
            TransactionTurn::Queuing(overdraft, _)
            | TransactionTurn::Running {
                _overdraft: overdraft,
            } if is_running => TransactionTurn::Running {
                _overdraft: overdraft,
            },
            TransactionTurn::None
            | TransactionTurn::Awaited(_)
            | TransactionTurn::Queuing(..)
            | TransactionTurn::Running { .. } => TransactionTurn::None,
        };
        self.charge.resize(queued.unwrap_or(0));
    }

    /// Returns whether its turn has just come.
    pub(super) fn poll_turn(&mut self, cx: &mut Context<'_>) -> bool {
        let TransactionTurn::Awaited(waiting) = &mut self.turn else {
            return false;
        };
        let granted = waiting.as_mut().poll(cx).map(|overdraft| {
            self.turn = TransactionTurn::Queuing(overdraft, Box::pin(sleep(REDIS_FULL_TIMEOUT)));
        });
        granted.is_ready()
    }

    /// Returns whether it has had its turn for too long, while others wait.
    pub(super) fn poll_overdue(&mut self, cx: &mut Context<'_>) -> bool {
        while let TransactionTurn::Queuing(_, alarm) = &mut self.turn
            && alarm.as_mut().poll(cx).is_ready()
        {
            if self.pool.is_overdraft_wanted() {
                return true;
            }
            alarm.as_mut().reset(Instant::now() + RECHECK);
        }
        false
    }
}
