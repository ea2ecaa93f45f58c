//! Removes the rows of the generations that neither a head nor a running copy names. So a delete of a paged record
//! changes only its head, and its space returns later.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, WrapFuture};
use slog::debug;
use tokio::time::{Instant, sleep};

use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::{FindGarbage, SweepRows};
use crate::dynamo::quorum::Fault;

/// The pause between two looks for such generations.
const PAUSE: Duration = Duration::from_secs(1);
/// One commit removes at most so many rows, which have about this size at most.
const PAGE: (usize, usize) = (1024, 4 << 20);

/// Sweeps one generation after the other. It pauses for as long as it works, unless the disk is full.
#[derive(Debug, Clone)]
pub struct RowSweeper(pub NodeContext);

impl Actor for RowSweeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let this = self.clone();
        let sweeping = async move {
            loop {
                sleep(PAUSE).await;
                if let Err(fault) = this.sweep_all().await {
                    debug!(this.0.log, "removal of old rows postponed"; "quorate.fault" => ?fault);
                }
            }
        };
        ctx.spawn(sweeping.into_actor(self));
    }
}

impl RowSweeper {
    async fn sweep_all(&self) -> Result<(), Fault> {
        let garbage = self
            .0
            .store
            .send(FindGarbage)
            .await
            .or(Err(Fault::Broken))??;
        let left = &self.0.records.pulls().counts().garbage;
        left.store(garbage.len() as u64, Relaxed);
        for generation in garbage {
            self.sweep(generation).await?;
            left.fetch_sub(1, Relaxed);
        }
        Ok(())
    }

    async fn sweep(&self, generation: u64) -> Result<(), Fault> {
        let (node, mut next) = (&self.0, Some(0));
        while let Some(first) = next {
            let began = Instant::now();
            let (numbers, bytes) = (node.records.in_pool(move |records| {
                let rows = records.rows_from(generation, first, PAGE)?;
                let bytes = rows.iter().map(|(_, row)| row.len() as u64).sum();
                Ok((
                    rows.into_iter()
                        .map(|(number, _)| number)
                        .collect::<Vec<_>>(),
                    bytes,
                ))
            }))
            .await?;
            next = numbers.last().map(|last| last + 1);
            node.store
                .send(SweepRows {
                    generation,
                    numbers,
                    bytes,
                })
                .await
                .or(Err(Fault::Broken))??;
            if !node.boards.health().of(&node.me()).is_full() {
                sleep(began.elapsed()).await;
            }
        }
        Ok(())
    }
}
