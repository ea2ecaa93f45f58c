//! A node's listeners, and the dependencies of their applications.

use std::net::SocketAddr;
use std::sync::Arc;

use actix::Addr;
use actix_web::{App, web};
use slog::{Logger, warn};
use tokio::sync::Semaphore;

use super::client_worker::ClientWorker;
use super::memory_monitor::MemoryMonitor;
use super::shared::named;
use super::{Machine, Node, NodeError, redis, sites};
use crate::actors::handles::admin_handle::AdminHandle;
use crate::actors::handles::peer_handle::PeerHandle;
use crate::actors::handles::watcher::Watcher;
use crate::actors::requests::action_log::KeyNames;
use crate::actors::requests::admission::Deadlines;
use crate::actors::requests::handle::NodeHandle;
use crate::actors::requests::in_flight::InFlight;
use crate::actors::watch::rounds::RoundReader;
use crate::actors::watch::watch_handle::WatchPlaces;
use crate::clock::monotonic;
use crate::commands::table::COMMANDS;
use crate::config::Config;
use crate::connections::Connections;
use crate::http::access::{Access, Audience};
use crate::http::admin_api::AdminApi;
use crate::http::client_api::ClientApi;
use crate::http::client_api::safe_to_stop::StopProbe;
use crate::http::listener::{HttpListener, UpgradeTaker, listen};
use crate::http::{admin_api, client_api, console_api, peer_api};
use crate::limits::{Limits, MAX_PEER_MESSAGE_BYTES, open_files, watchers};
use crate::listeners::Listeners;
use crate::metrics::redis::RedisCounts;
use crate::metrics::requests::RequestCounts;
use crate::security::certificate::ServerCertificate;
use crate::security::entrance::{Entrance, RefusalLog};
use crate::security::watched::Watched;
use crate::storage::DataDirectory;
use crate::threads::ActorThread;

/// Connections that a worker accepts beyond the limit, so that they can evict idle ones. Further
/// ones wait in the backlog.
const SPARE_CONNECTIONS: usize = 4;

/// A lower limit of client connections is logged as a warning.
const FEW_CLIENTS: usize = 4096;

/// The running listeners.
pub(super) struct Serving {
    /// The connections of HTTP and Redis clients.
    pub(super) clients: Arc<Connections>,
    /// The source of the node's events.
    pub(super) watcher: Addr<Watcher>,
}

impl Node {
    /// Starts the listeners, which share the worker threads.
    pub(super) fn serve(
        &self,
        config: &Config,
        machine: &mut dyn Machine,
    ) -> Result<Serving, NodeError> {
        let limits = limits(config);
        let traffic = self.shared.traffic.clone();
        let in_flight = InFlight::sharing(limits.in_flight, traffic.clone());
        let clients = Connections::of_clients(limits.client_connections, traffic.clone());
        self.monitor_memory(clients.clone());
        let per_worker = connections_per_worker(config, &limits, &self.shared.log);
        let mut listeners = Listeners::default();

        let worker = self.client_worker(config, &limits, &in_flight);
        let requests = Arc::<RequestCounts>::default();
        let records = self.records(config, &limits, &requests);
        let handle = self.admin_handle(config, in_flight);
        let events = self.directory.as_ref().map(DataDirectory::events);
        let watcher = self.shared.start_watcher(handle.clone(), events);
        let admin = self.admin_api(config, &limits, handle.clone(), requests, clients.clone());
        redis::listen(&mut listeners, config, &admin, worker.clone());
        sites::listen(&mut listeners, config.listen.site, &limits, worker.clone());
        let client = {
            let (worker, records) = (worker.clone(), records.clone());
            let places = WatchPlaces::at_most(watchers(limits.client_connections));
            let stop_probe = self.stop_probe(handle.clone());
            move || {
                let router = worker.shared.router("coordinator");
                let handle = worker.watches(&router, &places);
                let app = client_api::app(records(worker.open(router.clone())));
                let context = worker.shared.clone().context("coordinator");
                let rounds = RoundReader(context, router, handle.reader.shard.clone());
                app.app_data(handle).app_data(stop_probe()).app_data(rounds)
            }
        };
        let admin = {
            let (shared, watcher) = (self.shared.clone(), watcher.clone());
            let places = WatchPlaces::at_most(watchers(limits.admin_connections));
            move || {
                let console = shared.console(watcher.clone());
                let records = records(worker.open(console.router.clone()));
                let context = shared.clone().context("coordinator");
                let handle = worker.watches(&console.router, &places);
                let access = handle.reader.shard.clone();
                let rounds = RoundReader(context, console.router.clone(), access);
                admin_api::app(admin.clone())
                    .app_data(handle)
                    .app_data(rounds)
                    .configure(|config| console_api::configure(config, console, records))
            }
        };
        let listener = HttpListener {
            address: config.listen.client,
            entrance: entrance(config.trust.client_tls.as_ref()),
            connections: clients.clone(),
            body_bytes: limits.body_bytes(),
            streams: None,
        };
        listen(&mut listeners, listener, &limits, client);
        let listener = HttpListener {
            address: config.listen.admin,
            entrance: entrance(config.trust.admin_tls.as_ref()),
            connections: Connections::sharing(limits.admin_connections, traffic.clone()),
            body_bytes: limits.body_bytes(),
            streams: None,
        };
        listen(&mut listeners, listener, &limits, admin);
        let peers = Connections::sharing(limits.peer_connections, traffic);
        let asked = (handle, watcher.clone());
        self.listen_to_peers(&mut listeners, config.listen.peer, peers, &limits, asked);
        machine.serve(config, listeners, per_worker)?;
        Ok(Serving { clients, watcher })
    }

    fn admin_api(
        &self,
        config: &Config,
        limits: &Limits,
        node: AdminHandle,
        requests: Arc<RequestCounts>,
        connections: Arc<Connections>,
    ) -> AdminApi {
        AdminApi {
            node,
            limits: limits.clone(),
            read_quorum: config.read_quorum.get(),
            write_quorum: config.write_quorum.get(),
            access: admin_access(config),
            requests,
            redis_address: config.advertise_redis.clone(),
            connections,
            watches: self.shared.watches.clone(),
            scraped_verdict: Arc::default(),
        }
    }

    /// Returns a function that builds the probe of one worker.
    fn stop_probe(&self, node: AdminHandle) -> impl Fn() -> StopProbe + Clone + Send + 'static {
        let (shared, turn) = (self.shared.clone(), Arc::default());
        move || StopProbe {
            node: node.clone(),
            peers: shared.peers(),
            quorum: shared.quorums.read.max(shared.quorums.write),
            turn: Arc::clone(&turn),
        }
    }

    /// Records in memory are outside the budget, so the size of such a node tells nothing.
    fn monitor_memory(&self, clients: Arc<Connections>) {
        if self.directory.is_some() {
            let monitor = MemoryMonitor::new(clients, named(&self.shared.log, "memory"));
            ActorThread::spawn().start(|| monitor);
        }
    }

    fn listen_to_peers(
        &self,
        listeners: &mut Listeners,
        address: SocketAddr,
        connections: Arc<Connections>,
        limits: &Limits,
        (handle, watcher): (AdminHandle, Addr<Watcher>),
    ) {
        let refused = RefusalLog::new(named(&self.shared.log, "http"), "cluster");
        let listener = HttpListener {
            address,
            entrance: Entrance::Peers(self.shared.proof.clone(), refused),
            connections,
            body_bytes: MAX_PEER_MESSAGE_BYTES,
            streams: Some(UpgradeTaker::Peers(self.peer_handle().into())),
        };
        let peer = self.peer_handle();
        listen(listeners, listener, limits, move || {
            App::new()
                .app_data(web::Data::new(peer.clone()))
                .app_data(web::Data::new(handle.clone()))
                .app_data(watcher.clone())
                .configure(peer_api::configure)
        });
    }

    fn client_worker(
        &self,
        config: &Config,
        limits: &Limits,
        in_flight: &InFlight,
    ) -> ClientWorker {
        ClientWorker {
            shared: self.shared.clone(),
            sites: self.sites.clone(),
            remover: self.remover.clone(),
            in_flight: in_flight.clone(),
            logs_actions: config.log_actions,
            deadlines: Deadlines {
                read: limits.read_deadline,
                write: limits.write_deadline,
            },
        }
    }

    /// Returns a function that builds the client API of one worker.
    fn records(
        &self,
        config: &Config,
        limits: &Limits,
        requests: &Arc<RequestCounts>,
    ) -> impl Fn(NodeHandle) -> ClientApi + Clone + Send + 'static {
        let (limits, requests) = (limits.clone(), requests.clone());
        let (log, access) = (named(&self.shared.log, "http"), client_access(config));
        let many_turns = Arc::new(Semaphore::new(limits.many_turns()));
        move |node| ClientApi {
            node,
            many_turns: many_turns.clone(),
            limits: limits.clone(),
            log: log.clone(),
            requests: requests.clone(),
            access: access.clone(),
        }
    }

    fn admin_handle(&self, config: &Config, in_flight: InFlight) -> AdminHandle {
        let shared = &self.shared;
        AdminHandle {
            shard: self.shared.shard.clone(),
            view: shared.view.clone(),
            readiness: shared.is_ready.clone(),
            standing: shared.standing.clone(),
            boards: shared.boards.clone(),
            started: monotonic(),
            past: Arc::default(),
            hint_bytes: config.hint_bytes,
            reads: shared.reads.clone(),
            in_flight,
            redis: Arc::new(RedisCounts::new(
                COMMANDS.iter().map(|command| command.name),
            )),
            key_names: KeyNames::shown_if(config.log_keys || !config.trust.has_tokens()),
            background: shared.background.clone(),
            store: shared.store.clone(),
            records: shared.records.clone(),
            entropy: self.entropy.clone(),
            reaper: self.reaper.clone(),
            retired_partitions: self.retired_partitions.clone(),
            cluster_query: self.cluster_query.clone(),
            lifecycle: self.lifecycle.clone(),
            sites: self.sites.clone(),
            traffic: shared.traffic.clone(),
            credentials: config.trust.files(),
            logs: shared.logs.clone(),
            log: named(&shared.log, "admin"),
        }
    }

    fn peer_handle(&self) -> PeerHandle {
        let shared = &self.shared;
        PeerHandle {
            proof: shared.proof.clone(),
            traffic: shared.traffic.clone(),
            view: shared.view.clone(),
            standing: shared.standing.clone(),
            boards: shared.boards.clone(),
            records: shared.records.clone(),
            channels: shared.channels.clone(),
            sentinel: shared.sentinel.clone(),
            shard: shared.shard.clone(),
            scanner: shared.scanner.clone(),
            store: shared.store.clone(),
            transfer_source: self.transfer_source.clone(),
            ring_keeper: shared.ring_keeper.clone(),
            lifecycle: self.lifecycle.clone(),
            entropy: self.entropy.clone(),
            reaper: self.reaper.clone(),
            puller: self.puller.clone(),
            mover: Some(self.mover.clone()),
            remover: self.remover.clone(),
            cluster_query: self.cluster_query.clone(),
            log: named(&shared.log, "replica"),
        }
    }
}

fn entrance(certificate: Option<&Arc<Watched<ServerCertificate>>>) -> Entrance {
    certificate.map_or(Entrance::Plain, |certificate| {
        Entrance::Certified(certificate.clone())
    })
}

fn client_access(config: &Config) -> Access {
    Access {
        tokens: config.trust.clients.clone(),
        audience: Audience::Clients,
        hosts: hosts(config, &config.advertise.client),
    }
}

fn admin_access(config: &Config) -> Access {
    let audience = match (&config.trust.operators, &config.trust.clients) {
        (None, Some(_)) => Audience::Observers,
        (None, None) | (Some(_), _) => Audience::Operators,
    };
    Access {
        tokens: config.trust.operators.clone(),
        audience,
        hosts: hosts(config, &config.advertise.admin),
    }
}

fn hosts(config: &Config, advertised: &str) -> Vec<String> {
    let hosts = config.trust.hosts.iter().cloned();
    hosts.chain([advertised.to_owned()]).collect()
}

fn limits(config: &Config) -> Limits {
    let by_files = Limits::within(open_files(), config.workers.get());
    Limits {
        client_connections: by_files.client_connections.min(config.memory.connections()),
        in_flight: config.max_in_flight.get(),
        tombstone_grace: config.tombstone_grace,
        quarantine: config.quarantine,
        hint_bytes: config.hint_bytes,
        string_bytes: super::shard::string_bytes(config),
        ..by_files
    }
}

/// How many connections of all listeners a worker accepts.
fn connections_per_worker(config: &Config, limits: &Limits, log: &Logger) -> usize {
    if limits.client_connections < FEW_CLIENTS {
        warn!(log, "the open file limit is low"; "error.message" => format!(
            "this node keeps at most {} client connections open, and closes the longest idle one \
             to accept a new one; raise the limit (ulimit -n, LimitNOFILE) to allow more",
            limits.client_connections));
    }
    let of_nodes = limits.peer_connections * (1 + usize::from(config.listen.site.is_some()));
    let all = limits.client_connections + limits.admin_connections + of_nodes;
    all / config.workers + SPARE_CONNECTIONS
}
