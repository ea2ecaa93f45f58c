//! The actors with which one worker thread serves its clients.

use actix::{Actor, Addr};

use super::shared::{Shared, named, random_u64};
use crate::actors::handles::site_admin::SiteAdmin;
use crate::actors::replication::remover::Remover;
use crate::actors::requests::action_log::ActionLog;
use crate::actors::requests::admission::{Admission, Deadlines};
use crate::actors::requests::flush_log::FlushLog;
use crate::actors::requests::handle::NodeHandle;
use crate::actors::requests::in_flight::InFlight;
use crate::actors::requests::other_sites::OtherSites;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::watch::reader::WatchReader;
use crate::actors::watch::watch_handle::{WatchHandle, WatchPlaces};
use crate::config::LogActions;

/// Builds the [`NodeHandle`] of one worker thread. It must be called on that thread.
#[derive(Clone)]
pub(super) struct ClientWorker {
    pub(super) shared: Shared,
    pub(super) sites: SiteAdmin,
    pub(super) remover: Addr<Remover>,
    pub(super) in_flight: InFlight,
    pub(super) logs_actions: LogActions,
    pub(super) deadlines: Deadlines,
}

impl ClientWorker {
    /// The handle for the watchers of one listener.
    pub(super) fn watches(&self, router: &ReplicaRouter, places: &WatchPlaces) -> WatchHandle {
        WatchHandle {
            hub: self.shared.watches.clone(),
            reader: self.reader(router),
            places: places.clone(),
        }
    }

    pub(super) fn reader(&self, router: &ReplicaRouter) -> WatchReader {
        WatchReader::new(
            router.clone(),
            self.shared.shard_access(),
            self.deadlines.read,
            self.in_flight.traffic().clone(),
        )
    }

    /// Starts the admission actor. On the admin listener, the console shares `router`.
    pub(super) fn open(&self, router: ReplicaRouter) -> NodeHandle {
        let shared = &self.shared;
        let salt = u128::from(random_u64()) << 64 | u128::from(random_u64());
        let actions = match self.logs_actions {
            LogActions::No => ActionLog::off(),
            some @ (LogActions::Yes | LogActions::Sample) => ActionLog::new(
                named(&shared.log, "coordinator"),
                shared.keys,
                some == LogActions::Sample,
            ),
        };
        let (in_flight, means) = (
            self.in_flight.clone(),
            (shared.background.clone(), actions.clone()),
        );
        let admission = Admission::new(router, in_flight, self.deadlines, means, salt);
        let admission = admission
            .with_shard(shared.shard_access())
            .with_sites(OtherSites::of(&self.sites.keeper))
            .start();
        let (read, write) = (admission.clone().recipient(), admission.clone().recipient());
        let (clocks, is_ready) = (shared.clocks.clone(), shared.is_ready.clone());
        NodeHandle::new(read, write, admission.recipient(), clocks, is_ready)
            .with_traffic(self.in_flight.traffic().clone())
            .with_sites(self.sites.keeper.clone().recipient())
            .with_flushes(
                self.remover.clone().recipient(),
                FlushLog(named(&shared.log, "coordinator"), shared.keys),
            )
            .with_actions(actions)
            .with_standing(shared.standing.clone())
            .with_boards(shared.boards.clone())
    }
}
