//! Consul: the node registers itself with the agent of its machine, finds its peers there, and
//! waits there for its turn to join.
//!
//! Three independent tasks: the [`registrar`] keeps the registration, the [`catalogue`] reports
//! peers, and [`turns`] holds the join lock. They retry failed calls, and the node uses its last
//! known state meanwhile.

pub mod agent;
mod catalogue;
mod complaint;
mod entry;
mod join_lock;
mod registrar;
mod turns;
pub mod upstream;

#[cfg(test)]
pub(in crate::discovery) mod tests;

use std::rc::Rc;
use std::time::Duration;

use actix::prelude::{Actor, Context, Handler, ResponseFuture};
use slog::{info, warn};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use self::agent::Agent;
use self::catalogue::{Catalogue, CatalogueView};
use self::registrar::Registrar;
use self::turns::Turns;
use super::{Depart, Discovery, Retire, Surroundings};
use crate::config;
use crate::dynamo::membership::lifecycle::Permission;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Addresses;

/// The polling interval. Up to a quarter is added as jitter.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Consul, and the node as it is to appear there.
#[derive(Debug, Clone)]
pub struct ConsulSettings {
    /// The agent, and the service whose instances are the cluster's nodes.
    pub consul: config::ConsulConfig,
    /// The node's name.
    pub name: NodeId,
    /// Its zone.
    pub zone: String,
    /// Where others reach it.
    pub advertise: Addresses,
    /// Whether it serves clients over HTTPS.
    pub speaks_tls: bool,
    /// Peer addresses that are known without Consul.
    pub seeds: Vec<String>,
}

/// The actor; see the module.
#[derive(Debug)]
pub struct Consul {
    settings: ConsulSettings,
    surroundings: Surroundings,
    seen: watch::Sender<CatalogueView>,
    leaving: watch::Sender<bool>,
    registering: Option<JoinHandle<()>>,
}

impl Discovery for Consul {
    type Settings = ConsulSettings;

    const AT_FIRST: Permission = Permission::NONE;

    fn new(settings: ConsulSettings, surroundings: Surroundings) -> Self {
        Self {
            settings,
            surroundings,
            seen: watch::Sender::default(),
            leaving: watch::Sender::new(false),
            registering: None,
        }
    }
}

impl Actor for Consul {
    type Context = Context<Self>;

    fn started(&mut self, _ctx: &mut Self::Context) {
        let agent = Rc::new(Agent::new(self.settings.consul.clone()));
        let (settings, surroundings) = (self.settings.clone(), self.surroundings.clone());
        let catalogue = Catalogue::new(agent.clone(), settings.clone(), surroundings.clone());
        actix::spawn(catalogue.follow(self.seen.clone()));
        let turns = Turns::new(
            settings.clone(),
            surroundings.clone(),
            self.seen.subscribe(),
        );
        actix::spawn(turns.take());
        if self.settings.consul.registers {
            let registrar = Registrar::new(agent, &settings, surroundings);
            self.registering = Some(actix::spawn(registrar.keep(self.leaving.subscribe())));
        }
    }
}

impl Consul {
    /// The node's service id; `None` if it is not in the catalogue.
    fn own_id(&self) -> Option<String> {
        if self.settings.consul.registers {
            return Some(entry::id(&self.settings));
        }
        self.seen.borrow().own.clone()
    }
}

/// Balancers that ask Consul hear from it that the node is out of rotation.
impl Handler<Retire> for Consul {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Retire, _ctx: &mut Self::Context) -> Self::Result {
        let agent = Agent::new(self.settings.consul.clone());
        let (id, log) = (self.own_id(), self.surroundings.log.clone());
        let registering = self.registering.take();
        self.leaving.send_replace(true);
        Box::pin(async move {
            if let Some(task) = registering
                && let Err(failed) = task.await
            {
                warn!(log, "the registration has failed"; "error.message" => %failed);
            }
            let Some(id) = id else { return };
            let path = format!(
                "/v1/agent/service/maintenance/{id}?enable=true&reason=The+node+shuts+down"
            );
            match agent.put(&path).await {
                Ok(()) => info!(log, "out of rotation in Consul"),
                Err(error) => warn!(log, "not taken out of rotation"; "error.message" => %error),
            }
        })
    }
}

/// The party that registered the node also deregisters it.
impl Handler<Depart> for Consul {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Depart, _ctx: &mut Self::Context) -> Self::Result {
        let agent = Agent::new(self.settings.consul.clone());
        let (settings, log) = (self.settings.clone(), self.surroundings.log.clone());
        Box::pin(async move {
            if !settings.consul.registers {
                return;
            }
            let path = format!("/v1/agent/service/deregister/{}", entry::id(&settings));
            if let Err(error) = agent.put(&path).await {
                warn!(log, "still registered in Consul"; "error.message" => %error);
            }
        })
    }
}

/// Sleeps for one polling interval.
async fn rest(dice: fn() -> u64) {
    let quarter = u64::try_from(LOOK_EVERY.as_millis()).unwrap_or(u64::MAX) / 4;
    sleep(LOOK_EVERY + Duration::from_millis(dice() % quarter)).await;
}
