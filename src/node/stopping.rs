//! Stops a node. The node leaves the load balancers, hands the lead of the shard over, and
//! answers its clients' remaining requests. Only then does it stop answering the other nodes.

use std::time::Duration;

use futures_util::future::join;
use slog::{error, info};
use tokio::time::{Instant, sleep};

use super::serving::Serving;
use super::{Machine, Node};
use crate::actors::handles::watcher::CloseEvents;
use crate::actors::replication::last_uses::leave_uses;
use crate::actors::ring::lifecycle::Drain;
use crate::actors::store::store_keeper::CloseStore;
use crate::discovery::{Depart, Retire};
use crate::storage::DataDirectory;

/// The minimum drain time of a node that has left, since balancers do not expect it to exit.
const LEAVE_DRAIN_TIME: Duration = Duration::from_secs(2);

/// How long a stopping node waits for its client connections to finish. It still answers other nodes
/// during this time, whose requests may need it.
const CLIENTS_TIME: Duration = Duration::from_secs(2);
const CLIENTS_POLL: Duration = Duration::from_millis(10);

/// Why a node stops.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Signal,
    /// It has left the cluster, or was replaced.
    Farewell,
    /// The other nodes refuse it, so its requests cannot succeed.
    Refusal,
}

impl Node {
    /// Takes the node out of rotation, and keeps serving until load balancers have noticed, or until `skip`.
    pub(super) async fn retire(
        &self,
        ending: Ending,
        delay: Duration,
        skip: impl Future<Output = ()>,
    ) {
        let log = &self.shared.log;
        info!(log, "draining"; "event.action" => "draining");
        self.readiness.do_send(Drain);
        let delay = match ending {
            Ending::Farewell => delay.max(LEAVE_DRAIN_TIME),
            Ending::Signal | Ending::Refusal => delay,
        };
        tokio::select! {
            (retired, ()) = join(self.presence.retire.send(Retire), sleep(delay)) => {
                if let Err(closed) = retired {
                    error!(log, "discovery has already stopped"; "error.message" => %closed);
                }
            }
            () = skip => {}
        }
    }

    /// Stops the listeners and the store.
    pub(super) async fn stop(&self, ending: Ending, serving: Serving, machine: &mut dyn Machine) {
        let log = &self.shared.log;
        self.shared.shard().hand_over().await;
        machine.refuse_clients().await;
        self.lifecycle.do_send(Drain);
        let events_closed = serving.watcher.send(CloseEvents);
        self.shared.end_watches().await;
        let is_graceful = ending != Ending::Refusal;
        serving.clients.close_all();
        let until = Instant::now() + CLIENTS_TIME;
        while is_graceful && serving.clients.count().0 > 0 && Instant::now() < until {
            sleep(CLIENTS_POLL).await;
        }
        if is_graceful {
            let directory = self.directory.as_ref().filter(|_| ending == Ending::Signal);
            leave_uses(
                &self.shared.clone().context("caches"),
                directory.map(DataDirectory::uses),
            )
            .await;
        }
        if let Err(failed) = machine.stop_serving(is_graceful).await {
            error!(log, "a listener failed"; "error.message" => %failed);
        }
        if let Ok(Err(fault)) = self.shared.store.send(CloseStore).await {
            error!(log, "the store was not closed cleanly"; "error.message" => ?fault);
        }
        if let Ok(Some(saving)) = events_closed.await
            && let Err(failed) = saving.await
        {
            error!(log, "the last events were not saved"; "error.message" => %failed);
        }
        if let Err(closed) = self.presence.depart.send(Depart).await {
            error!(log, "discovery has already stopped"; "error.message" => %closed);
        }
    }
}
