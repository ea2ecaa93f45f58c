//! What other members may ask about the Redis clients of this node.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;

use crate::wire::top::NamedClient;

/// The answers of the Redis listener.
pub trait ClientSource: Send + Sync {
    /// The connections that have a name.
    fn named(&self) -> Vec<NamedClient>;

    /// Each key for which clients wait, with their number. A key may appear several times.
    fn waiting(&self) -> Vec<(Bytes, u64)>;
}

/// Leads to the Redis listener, if the node has one.
#[derive(Debug, Default)]
pub struct ClientBoard(OnceLock<Weak<dyn ClientSource>>);

impl ClientBoard {
    pub fn post(&self, source: Weak<dyn ClientSource>) {
        self.0.get_or_init(|| source);
    }

    fn source(&self) -> Option<Arc<dyn ClientSource>> {
        self.0.get()?.upgrade()
    }

    pub fn named(&self) -> Vec<NamedClient> {
        self.source().map_or_default(|it| it.named())
    }

    pub fn waiting(&self) -> Vec<(Bytes, u64)> {
        self.source().map_or_default(|it| it.waiting())
    }
}
