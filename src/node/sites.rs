//! Adds the links to other sites, and their listener, to a node.

use std::net::SocketAddr;

use actix::Addr;
use actix_web::{App, web};

use super::client_worker::ClientWorker;
use super::shared::{Shared, named};
use crate::actors::handles::guest_door::GuestDoor;
use crate::actors::handles::site_admin::SiteAdmin;
use crate::actors::handles::site_handle::SiteHandle;
use crate::actors::handles::site_owner::SiteOwner;
use crate::actors::replication::reaper::Reaper;
use crate::actors::ring::lifecycle::Lifecycle;
use crate::actors::sites::keeper::SiteKeeper;
use crate::actors::sites::link::SiteLink;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::site_board::SiteEntrance;
use crate::config::Config;
use crate::connections::Connections;
use crate::http::listener::{self, HttpListener, UpgradeTaker};
use crate::http::peer_api::sites::serve;
use crate::limits::{Limits, MAX_PEER_MESSAGE_BYTES};
use crate::listeners::Listeners;
use crate::security::entrance::{Entrance, RefusalLog};
use crate::security::peers::PeerIdentity;
use crate::storage::{Engine, EngineError};
use crate::threads::ActorThread;
use crate::wire::site::META_LINKS;

/// Fills the node's board. It must precede the start of the actors.
pub(super) fn restore(
    records: &LocalRecords,
    engine: &dyn Engine,
    config: &Config,
    process_id: u64,
) -> Result<(), EngineError> {
    let mut knowledge = records.sites().lock();
    let listener = config
        .trust
        .sites
        .clone()
        .zip(config.advertise_site.clone());
    knowledge.entrance = listener.map(|(keys, address)| SiteEntrance {
        identity: PeerIdentity::new(keys),
        address,
    });
    (knowledge.process_id, knowledge.stored) =
        (process_id, engine.note(META_LINKS)?.unwrap_or_default());
    Ok(())
}

/// Starts the actor of the links. A node that may be linked gives it a thread of its own.
pub(super) fn start(
    shared: &Shared,
    control: &ActorThread,
    lifecycle: &Addr<Lifecycle>,
    reaper: &Addr<Reaper>,
) -> SiteAdmin {
    let own = shared
        .records
        .sites()
        .lock()
        .entrance
        .is_some()
        .then(ActorThread::spawn);
    let (thread, proposer) = (
        own.as_ref().unwrap_or(control),
        lifecycle.clone().recipient(),
    );
    let handle = shared.shard.clone();
    SiteAdmin {
        keeper: shared.start(thread, "sites", |node| {
            SiteKeeper::new(node, proposer).with_shard(handle)
        }),
        owner: SiteOwner(reaper.clone()),
    }
}

/// Adds the listener, if there is an address for it.
pub(super) fn listen(
    listeners: &mut Listeners,
    address: Option<SocketAddr>,
    limits: &Limits,
    worker: ClientWorker,
) {
    let shared = &worker.shared;
    let Some((address, entrance)) = address.zip(shared.records.sites().lock().entrance.clone())
    else {
        return;
    };
    let door = shared.shard.clone().map(|shard| GuestDoor {
        board: shared.records.sites().clone(),
        view: shared.view.clone(),
        shard,
    });
    let listener = HttpListener {
        address,
        entrance: Entrance::Peers(
            entrance.identity,
            RefusalLog::new(named(&shared.log, "sites"), "site"),
        ),
        connections: Connections::sharing(limits.peer_connections, shared.traffic.clone()),
        body_bytes: MAX_PEER_MESSAGE_BYTES,
        streams: door.map(|it| UpgradeTaker::Sites(it.into())),
    };
    listener::listen(listeners, listener, limits, move || {
        let router = worker.shared.router("sites");
        let handle = SiteHandle {
            owner: worker.sites.owner.clone(),
            link: SiteLink::new(worker.shared.clone().context("sites")),
            clients: worker.open(router.clone()),
            router,
        };
        App::new()
            .app_data(web::Data::new(handle))
            .default_service(web::to(serve))
    });
}
