//! The machine that a simulated node is given: its disk, its listeners and its request to stop.

use std::cell::Cell;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use actix_service::{Service, ServiceFactory};
use futures_util::future::{LocalBoxFuture, join_all};
use quorate::config::Config;
use quorate::listeners::{ListenerService, Listeners};
use quorate::node::{DRAIN_TIME, Machine, NodeError, OpenedStore};
use quorate::socket::Socket;
use quorate::storage::{ShardDisk, ShardFolder};
use slog::Logger;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::disk::SimulatedDisk;
use crate::network::{HostId, NetworkPort, network};
use crate::scheduler::scheduler;
use crate::seeds::directory;

pub struct SimulatedMachine {
    host: HostId,
    disk: SimulatedDisk,
    stop: Rc<Notify>,
    /// The addresses at which clients connect.
    for_clients: Vec<String>,
    are_stopping: watch::Sender<bool>,
    open_connections: watch::Sender<usize>,
    /// Dropping it ends the workers.
    workers_run: Option<watch::Sender<()>>,
}

/// A new connection, and the number of its listener.
type Accepted = (usize, Socket);

impl SimulatedMachine {
    pub fn new(host: HostId, disk: SimulatedDisk, stop: Rc<Notify>) -> Self {
        Self {
            host,
            disk,
            stop,
            for_clients: Vec::new(),
            are_stopping: watch::Sender::default(),
            open_connections: watch::Sender::default(),
            workers_run: Some(watch::Sender::default()),
        }
    }

    fn start_worker(&self, services: Vec<ListenerService>) -> mpsc::UnboundedSender<Accepted> {
        let (inbox, mut accepted) = mpsc::unbounded_channel::<Accepted>();
        let open = self.open_connections.clone();
        let mut workers_run = self.workers_run.as_ref().unwrap().subscribe();
        scheduler().spawn_tasks(scheduler().process(), async move {
            let services = services.iter().map(|make| make().new_service(()));
            let services = join_all(services).await;
            spawn_local(async move {
                while let Some((listener, socket)) = accepted.recv().await {
                    let serving = services[listener].as_ref().unwrap().call(socket);
                    let open = open.clone();
                    open.send_modify(|count| *count += 1);
                    spawn_local(async move {
                        serving.await.unwrap_or_default();
                        open.send_modify(|count| *count -= 1);
                    });
                }
            });
            workers_run.changed().await.unwrap_err();
        });
        inbox
    }
}

/// All simulated nodes have the same data directory in their settings, also those of other runs.
fn folder_of_shard(config: &Config) -> PathBuf {
    let seed = std::env::var("SIMULATED_SEED").unwrap();
    directory(seed.parse().unwrap()).join(format!("{}-shard", config.name))
}

impl Machine for SimulatedMachine {
    fn open_store(&self, _: &Config, _: &Logger) -> Result<OpenedStore, NodeError> {
        Ok(self.disk.open())
    }

    fn open_shard(&self, config: &Config) -> Result<ShardDisk, NodeError> {
        let folder = folder_of_shard(config);
        Ok(self.disk.open_shard(&folder)?)
    }

    /// Only a damaged disk has a real folder, since its calls take real time.
    fn shard_folder(&self, config: &Config) -> Option<ShardFolder> {
        self.disk.state().shard_damage?;
        let folder = folder_of_shard(config);
        std::fs::create_dir_all(&folder).unwrap();
        Some(ShardFolder(folder))
    }

    fn serve(&mut self, config: &Config, listeners: Listeners, _: usize) -> io::Result<()> {
        let (addresses, services): (Vec<_>, Vec<_>) = listeners.services.into_iter().unzip();
        let workers = (0..config.workers.get()).map(|_| self.start_worker(services.clone()));
        let (workers, turn) = (workers.collect::<Vec<_>>(), Rc::new(Cell::new(0)));
        let listen = config.listen;
        for (listener, address) in addresses.into_iter().enumerate() {
            let (workers, turn) = (workers.clone(), turn.clone());
            let accept = move |socket| {
                let worker = turn.replace(turn.get() + 1) % workers.len();
                drop(workers[worker].send((listener, socket)));
            };
            let port = NetworkPort {
                host: self.host,
                is_for_sites: Some(address) == listen.site,
                listener: Some((scheduler().process(), Rc::new(accept))),
            };
            // Other nodes use the advertised address, where a run with processes has its relay.
            let address = if address == listen.peer {
                config.advertise.peer.clone()
            } else {
                let for_sites = config.advertise_site.clone().filter(|_| port.is_for_sites);
                for_sites.unwrap_or(address.to_string())
            };
            network(|it| it.listen(address, port));
        }
        let for_clients = listen.redis.into_iter().chain([listen.client]);
        self.for_clients = for_clients.map(|it| it.to_string()).collect();
        self.are_stopping = listeners.are_stopping;
        Ok(())
    }

    fn stop_request(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.stop.notified())
    }

    fn refuse_clients(&mut self) -> LocalBoxFuture<'_, ()> {
        network(|it| it.refuse(|address, _| self.for_clients.iter().any(|it| it == address)));
        Box::pin(sleep(Duration::from_millis(100)))
    }

    fn stop_serving(&mut self, is_graceful: bool) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let process = scheduler().process();
            network(|it| it.refuse(|_, owner| owner == process));
            if is_graceful {
                self.are_stopping.send_replace(true);
                let mut open = self.open_connections.subscribe();
                drop(timeout(DRAIN_TIME, open.wait_for(|count| *count == 0)).await);
            }
            self.workers_run = None;
            Ok(())
        })
    }
}
