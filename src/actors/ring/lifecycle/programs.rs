//! The programs that the other nodes run. Those of the first release are stored: a write that such
//! a member cannot keep must be refused after a restart too, and while that member is down.

use std::collections::BTreeMap;

use actix::Addr;

use crate::actors::store::store_keeper::{SaveMeta, StoreKeeper};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::storage::identity::META_FIRST_RELEASE;
use crate::storage::{Engine, EngineError};
use crate::wire::hello::Program;
use crate::wire::peer::EXPIRY;

type Programs = BTreeMap<NodeId, Option<Program>>;

/// The last known program of each node.
#[derive(Debug)]
pub(super) struct KnownPrograms {
    known: Programs,
    /// The stored part; `None` stands for all other members.
    stored: Option<Programs>,
}

impl KnownPrograms {
    pub(super) fn restore(engine: &dyn Engine) -> Result<Self, EngineError> {
        let stored: Option<Option<Programs>> = engine.note(META_FIRST_RELEASE)?;
        let stored = stored.unwrap_or(Some(Programs::new()));
        let known = stored.clone().unwrap_or_default();
        Ok(Self { known, stored })
    }

    /// Draws the conclusions from a ring. If this node ran the first release last, so did the other
    /// members. Above the first level none does.
    pub(super) fn under(&mut self, ring: &Ring, me: &NodeId) {
        if !ring.level().is_plain() {
            self.known.retain(|_, program| !is_first(program.as_ref()));
        } else if self.stored.is_none() {
            for member in ring.members.iter().filter(|member| member.id != *me) {
                self.known.entry(member.id.clone()).or_insert(None);
            }
        }
    }

    /// Notes the program that a node has named in a greeting.
    pub(super) fn note(&mut self, id: NodeId, program: Option<Program>, store: &Addr<StoreKeeper>) {
        self.known.insert(id, program);
        let mut first = self.known.clone();
        first.retain(|_, program| is_first(program.as_ref()));
        let first = Some(first);
        if first != self.stored
            && let Ok(note) = rmp_serde::to_vec_named(&first)
        {
            store.do_send(SaveMeta(vec![(META_FIRST_RELEASE, note.into())]));
            self.stored = first;
        }
    }

    pub(super) fn all(&self) -> Programs {
        self.known.clone()
    }
}

fn is_first(program: Option<&Program>) -> bool {
    program.is_none_or(|program| !program.can(EXPIRY))
}
