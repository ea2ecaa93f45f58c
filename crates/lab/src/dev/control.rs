//! The socket through which `quorate dev kill`, `start`, `cut` and `heal` reach a running cluster.
//!
//! It lies in the cluster's directory, and only its owner may connect. A connection carries one
//! request and one reply, both as JSON.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::Error;

const FILE: &str = "control.sock";

/// The limits on a request, so that a stuck caller cannot block the next one.
const REQUEST_BYTES: u64 = 4096;
const REQUEST_WITHIN: Duration = Duration::from_secs(10);

/// A fault to inject into the running cluster, or its repair.
#[derive(Debug, clap::Subcommand, Serialize, Deserialize)]
pub(super) enum DevAction {
    /// Kill a node of the running cluster with SIGKILL
    Kill {
        /// The node's name, such as n1
        node: String,
    },
    /// Start a node of the running cluster again
    Start {
        /// The node's name, such as n1
        node: String,
    },
    /// Cut the network between these nodes or sites and the others; the cluster must run with
    /// --relay or --sites
    Cut {
        /// The nodes on one side, such as n1 n2; with --sites, the sites, such as us
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Restore the network after a cut
    Heal,
}

/// The line to print, or the reason for the failure.
type ControlReply = Result<String, String>;

/// The listening socket. Its file is removed when it is dropped.
pub(super) struct ControlSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl ControlSocket {
    /// Replaces any socket that a killed cluster left behind. The caller's nodes must hold their
    /// data directories, which proves that no other cluster uses this one.
    pub(super) fn bind(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(FILE);
        let bound = match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => UnixListener::bind(&path),
        };
        let listener = bound.map_err(Error::file(&path))?;
        fs::set_permissions(&path, Permissions::from_mode(0o600)).map_err(Error::file(&path))?;
        Ok(Self { listener, path })
    }

    /// Waits for the next caller.
    pub(super) async fn accept(&self) -> io::Result<UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        // A file that stays is harmless: the next start replaces it.
        drop(fs::remove_file(&self.path));
    }
}

/// Reads the request on a connection, carries it out with `apply`, and replies.
pub(super) async fn serve(
    mut stream: UnixStream,
    apply: impl AsyncFnOnce(DevAction) -> Result<String, Error>,
) -> io::Result<()> {
    let (mut request, mut limited) = (Vec::new(), (&mut stream).take(REQUEST_BYTES));
    timeout(REQUEST_WITHIN, limited.read_to_end(&mut request)).await??;
    let reply: ControlReply = match serde_json::from_slice(&request) {
        Ok(action) => apply(action).await.map_err(|error| error.to_string()),
        Err(error) => Err(format!("invalid request: {error}")),
    };
    stream.write_all(&serde_json::to_vec(&reply)?).await
}

/// Sends an action to the cluster that runs in `dir`, and returns the line to print.
pub(super) async fn send(dir: &Path, action: &DevAction) -> Result<String, Error> {
    let mut stream = UnixStream::connect(dir.join(FILE)).await.map_err(|why| {
        Error::Dev(format!(
            "no `quorate dev` is running in {}: {why}; start it first, or pass its --dir",
            dir.display()
        ))
    })?;
    stream.write_all(&serde_json::to_vec(action)?).await?;
    stream.shutdown().await?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply).await?;
    if reply.is_empty() {
        return Err(Error::Dev("the cluster stopped before it replied".into()));
    }
    serde_json::from_slice::<ControlReply>(&reply)?.map_err(Error::Dev)
}
