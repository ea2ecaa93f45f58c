//! What a node takes from the machine that it runs on: its store, its listening sockets, and the request to stop.
//! A simulation supplies its own [`Machine`], and runs all other code of the node as it is.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroUsize;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actix_server::{ServerBuilder, ServerHandle};
use futures_util::future::{LocalBoxFuture, join_all};
use slog::{Logger, info, warn};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::NodeError;
use super::signals::Signals;
use super::unused::is_unused_cluster;
use crate::config::{Config, FoundingRule, Storage};
use crate::listeners::Listeners;
use crate::logging::LogControl;
use crate::security::permissions::{restrict, restriction};
use crate::storage::{
    DataDirectory, Engine, FjallEngine, MemoryEngine, Place, ShardDisk, ShardFolder,
};
use crate::wire::split::RowSizes;

/// How long requests in flight may take to finish once all listeners are closed. Before this time
/// begins, client connections have already had up to two seconds to finish.
pub const DRAIN_TIME: Duration = Duration::from_secs(8);

/// The time for the last accepted connections to reach the workers.
const ACCEPT_TIME: Duration = Duration::from_millis(100);

/// The machine of one run of a node.
pub trait Machine {
    /// Opens the node's store.
    fn open_store(&self, config: &Config, log: &Logger) -> Result<OpenedStore, NodeError>;

    /// Opens the files of the node's replica of the shard. The store must be open, since it locks the data directory.
    fn open_shard(&self, config: &Config) -> Result<ShardDisk, NodeError>;

    /// The directory of those files, if it has a file system.
    fn shard_folder(&self, _config: &Config) -> Option<ShardFolder> {
        None
    }

    /// Starts the worker threads, and accepts connections. `per_worker` limits the open connections of each.
    fn serve(&mut self, config: &Config, listeners: Listeners, per_worker: usize)
    -> io::Result<()>;

    /// Waits for the next request to stop.
    fn stop_request(&mut self) -> LocalBoxFuture<'_, ()>;

    /// Refuses new connections of HTTP and Redis clients.
    fn refuse_clients(&mut self) -> LocalBoxFuture<'_, ()>;

    /// Closes all listeners, and ends the workers. A graceful stop first gives the connections [`DRAIN_TIME`] to end.
    fn stop_serving(&mut self, is_graceful: bool) -> LocalBoxFuture<'_, io::Result<()>>;
}

/// A node's store.
pub struct OpenedStore {
    /// The records.
    pub engine: Arc<dyn Engine>,
    /// The locked directory, unless the engine has no files.
    pub directory: Option<DataDirectory>,
    /// Where the store lies. A change shows that it may be a copy.
    pub place: Place,
    /// The sizes of its paged records. Only a simulation departs from the default.
    pub sizes: RowSizes,
}

/// The machine of the operating system.
pub(super) struct RealMachine {
    signals: Signals,
    log: (LogControl, Logger),
    /// All sockets with their configured addresses, until the server takes them.
    sockets: Vec<(SocketAddr, TcpListener)>,
    /// Second handles of the sockets that accept clients.
    of_clients: Vec<TcpListener>,
    server: Option<(ServerHandle, JoinHandle<io::Result<()>>)>,
}

impl RealMachine {
    /// Listens for signals, and binds the sockets. That comes first, so that a taken port is reported at once.
    pub(super) fn new(config: &Config, log: &Logger, logs: &LogControl) -> Result<Self, NodeError> {
        let (signals, listen) = (Signals::listen(config)?, config.listen);
        let (mut sockets, mut of_clients) = (Vec::new(), Vec::new());
        let all = [listen.client, listen.admin, listen.peer].into_iter();
        for address in all.chain(listen.redis).chain(listen.site) {
            let socket = bind(address)?;
            if address == listen.client || Some(address) == listen.redis {
                of_clients.push(socket.try_clone()?);
            }
            sockets.push((address, socket));
        }
        Ok(Self {
            signals,
            log: (logs.clone(), log.clone()),
            sockets,
            of_clients,
            server: None,
        })
    }
}

impl Machine for RealMachine {
    fn open_store(&self, config: &Config, log: &Logger) -> Result<OpenedStore, NodeError> {
        match config.storage {
            Storage::Fjall => open_directory(config, log),
            Storage::Memory => Ok(OpenedStore {
                sizes: RowSizes::default(),
                engine: Arc::new(MemoryEngine::default()),
                directory: None,
                place: Place::default(),
            }),
        }
    }

    fn open_shard(&self, config: &Config) -> Result<ShardDisk, NodeError> {
        let path = DataDirectory::shard(&config.data_dir);
        Ok(match config.storage {
            Storage::Fjall => ShardDisk::open(&path, config.memory.shard_parts().engine)?,
            Storage::Memory => ShardDisk::in_memory(),
        })
    }

    fn shard_folder(&self, config: &Config) -> Option<ShardFolder> {
        let folder = ShardFolder(DataDirectory::shard(&config.data_dir));
        matches!(config.storage, Storage::Fjall).then_some(folder)
    }

    fn serve(
        &mut self,
        config: &Config,
        listeners: Listeners,
        per_worker: usize,
    ) -> io::Result<()> {
        let server = ServerBuilder::new()
            .workers(config.workers.get())
            .max_concurrent_connections(per_worker)
            // Each long script has a thread, and none may wait for another of its worker.
            .worker_max_blocking_threads(1 + config.memory.long_scripts())
            .shutdown_timeout(DRAIN_TIME.as_secs())
            .disable_signals();
        let server = listeners.serve(server, std::mem::take(&mut self.sockets))?;
        self.server = Some((server.handle(), actix::spawn(server)));
        Ok(())
    }

    fn stop_request(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.signals.end(&self.log.0, &self.log.1))
    }

    fn refuse_clients(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { drop(join_all(self.of_clients.drain(..).map(close)).await) })
    }

    fn stop_serving(&mut self, is_graceful: bool) -> LocalBoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let Some((handle, task)) = self.server.take() else {
                return Ok(());
            };
            handle.stop(is_graceful).await;
            task.await.unwrap_or(Ok(()))
        })
    }
}

fn bind(address: SocketAddr) -> Result<TcpListener, NodeError> {
    TcpListener::bind(address).map_err(|source| NodeError::Listen { address, source })
}

/// Refuses new connections, and lets the accepted ones reach the workers. Stopping the server at
/// once would drop them.
async fn close(client_socket: TcpListener) {
    // The standard library can shut down only streams, which are sockets too.
    let client_socket = TcpStream::from(OwnedFd::from(client_socket));
    if client_socket.shutdown(Shutdown::Read).is_ok() {
        sleep(ACCEPT_TIME).await;
    }
}

/// Takes the access to the data directory from other users. Its contents are restricted too, since
/// the directory may belong to another user, and the records may be a link to another disk.
fn keep_private(path: &Path, directory: &DataDirectory, log: &Logger) {
    if restrict(path) {
        info!(log, "data directory restricted to its owner"; "file.path" => %path.display());
    }
    for inner in directory.contents() {
        restrict(&inner);
    }
    if let Some(command) = restriction(path) {
        warn!(log, "other users can read the data directory; restrict it with {}", command;
            "file.path" => %path.display());
    }
}

fn open_directory(config: &Config, log: &Logger) -> Result<OpenedStore, NodeError> {
    let directory = DataDirectory::open(&config.data_dir, &config.name, std::process::id())?;
    if let Some(kept) = directory.decommissioned() {
        info!(log, "unused data directory of another node name adopted";
            "quorate.kept" => %kept.display());
    }
    keep_private(&config.data_dir, &directory, log);
    let at = directory.records();
    let open = || FjallEngine::with_memory(&at, config.memory).map_err(|e| e.within(&at));
    let mut engine = open()?;
    for (from, to) in engine.moved_aside() {
        warn!(log, "foreign file moved out of the store";
            "file.path" => %from.display(), "quorate.kept" => %to.display());
    }
    if seeks_others(config) && is_unused_cluster(&engine, config, log)? {
        drop(engine);
        directory.begin_anew(&config.name)?;
        info!(
            log,
            "this node's single-node cluster was never used; looking for the other nodes"
        );
        engine = open()?;
    }
    Ok(OpenedStore {
        sizes: RowSizes::default(),
        engine: Arc::new(engine),
        place: directory.place()?,
        directory: Some(directory),
    })
}

/// Whether the node is configured to form a cluster with others.
fn seeks_others(config: &Config) -> bool {
    let is_alone = config.founding == FoundingRule::Expect(NonZeroUsize::MIN);
    !is_alone && (!config.seeds.is_empty() || config.consul.is_some())
}
