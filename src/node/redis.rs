//! Adds the listener for Redis clients to a node.

use std::sync::Arc;

use actix::Actor;
use slog::info;
use tokio::sync::{Semaphore, watch};

use super::client_worker::ClientWorker;
use super::shared::{Shared, named, random_u64};
use super::surroundings::message_sink;
use crate::actors::channels::sentinel::SentinelBoard;
use crate::actors::shard::forwarder::ShardForwarder;
use crate::actors::sites::home_shards::HomeShards;
use crate::actors::sites::link::SiteLink;
use crate::config::{Config, Durability};
use crate::http::admin_api::AdminApi;
use crate::listeners::Listeners;
use crate::resp::ShardWays;
use crate::resp::connection::listener;
use crate::resp::server::CacheTracker;
use crate::resp::server::{ClientList, KeyCounts, KnownScripts, RespServer, SlowLog};
use crate::security::entrance::Entrance;

pub(super) fn sentinel_board(config: &Config) -> Option<SentinelBoard> {
    let name = config.sentinel_name.clone()?;
    Some(SentinelBoard::new(name, config.advertise_redis.clone()?))
}

fn shard_ways(shared: &Shared, open_pops: watch::Sender<()>) -> ShardWays {
    let own = ShardForwarder::new(shared.shard(), shared.peers(), open_pops.clone());
    let link = SiteLink::new(shared.clone().context("sites"));
    ShardWays {
        own: own.start(),
        homes: HomeShards::new(link, open_pops, Some(message_sink(shared.channels.clone()))),
    }
}

/// Adds the listener, if there is an address for it. It uses the limits and counters that `admin` shows.
pub(super) fn listen(
    listeners: &mut Listeners,
    config: &Config,
    admin: &AdminApi,
    worker: ClientWorker,
) {
    let Some(address) = config.listen.redis else {
        return;
    };
    let certificate = config.trust.client_tls.clone();
    let server = RespServer {
        address,
        entrance: certificate.map_or(Entrance::Plain, Entrance::CertifiedRedis),
        handshake_timeout: admin.limits.head_timeout,
        tokens: config.trust.clients.clone(),
        connections: admin.connections.clone(),
        counts: admin.node.redis.clone(),
        in_flight: worker.in_flight.clone(),
        time: admin.node.boards.time().clone(),
        readiness: worker.shared.is_ready.clone(),
        view: worker.shared.view.clone(),
        started: admin.node.started,
        channels: worker.shared.channels.clone(),
        sentinel: worker.shared.sentinel.clone(),
        long_scripts: Arc::new(Semaphore::new(config.memory.long_scripts())),
        log: named(&worker.shared.log, "redis"),
        scripts: KnownScripts::default(),
        clients: ClientList::default(),
        slowlog: SlowLog::default(),
        key_counts: KeyCounts::default(),
        pops: Arc::default(),
        tracker: CacheTracker::new(
            worker.in_flight.traffic().clone(),
            config.memory.total,
            random_u64(),
        ),
        // It has 52 bits, so that it is exact in Lua and JavaScript.
        first_id: random_u64() >> 44 << 32,
        command_bytes: super::shard::command_bytes(config),
        appendfsync: match config.durability {
            Durability::Always => "always",
            Durability::Interval => "everysec",
            Durability::Os => "no",
        },
    };
    let server = Arc::new(server);
    admin
        .node
        .boards
        .clients()
        .post(Arc::<RespServer>::downgrade(&server));
    info!(worker.shared.log, "listening for Redis clients"; "quorate.address.redis" => %server.address);
    // A few pipelines would fill the node. The other half stays free for the REST API.
    let turns = Arc::new(Semaphore::new(admin.limits.in_flight.div_ceil(2)));
    let open_pops = server.pops.open_pops();
    listener::listen(listeners, server, move || {
        let router = worker.shared.router("coordinator");
        let reader = worker.reader(&router);
        let node = worker
            .open(router)
            .with_turns(turns.clone())
            .with_peers(worker.shared.peers())
            .with_sample_of(worker.in_flight.clone());
        listener::RedisWorker {
            shard: shard_ways(&worker.shared, open_pops.clone()),
            node,
            reader,
        }
    });
}
