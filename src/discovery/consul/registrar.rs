//! Keeps the node registered. A registration that is lost or removed is renewed within seconds.

use std::collections::BTreeMap;
use std::rc::Rc;

use slog::{Logger, info};
use tokio::sync::watch;

use super::agent::{Agent, ConsulError};
use super::complaint::RepeatedError;
use super::entry::{AgentCheck, GossipMember, Registration, Service, ServiceEntry};
use super::{ConsulSettings, Surroundings, rest};
use crate::dynamo::membership::lifecycle::NodeState;

/// Checks of the agent for each check of the catalogue.
const LOOKS: u32 = 10;

/// See the module.
pub(super) struct Registrar {
    agent: Rc<Agent>,
    registration: Registration,
    surroundings: Surroundings,
    /// Whether this process has registered the node before.
    registered: bool,
}

impl Registrar {
    pub(super) fn new(
        agent: Rc<Agent>,
        settings: &ConsulSettings,
        surroundings: Surroundings,
    ) -> Self {
        Self {
            agent,
            registration: Registration::of(settings),
            surroundings,
            registered: false,
        }
    }

    /// Runs until the node leaves.
    pub(super) async fn keep(mut self, mut leaving: watch::Receiver<bool>) {
        let log = self.surroundings.log.clone();
        let mut complaint = RepeatedError::new(log.clone(), "registration");
        let mut of_agent = RepeatedError::new(log.clone(), "entry of this machine's agent");
        let mut looks = (0..LOOKS).cycle();
        while !*leaving.borrow() {
            let looked = self.look(&log).await;
            complaint.note(&looked);
            if looked.is_ok() && looks.next() == Some(0) {
                tokio::select! {
                    _ = leaving.changed() => return,
                    cleared = self.clear_the_way(&log) => of_agent.note(&cleared),
                }
            }
            tokio::select! {
                _ = leaving.changed() => return,
                () = rest(self.surroundings.dice) => {}
            }
        }
    }

    async fn look(&mut self, log: &Logger) -> Result<(), ConsulError> {
        let path = format!("/v1/agent/service/{}", self.registration.id);
        let known: Option<Service> = self.agent.get(&path).await?;
        let is_known = known.is_some_and(|known| self.registration.is_known_as(&known));
        if is_known && self.registered {
            return Ok(());
        }
        let serves = (self.surroundings.state)() == NodeState::Ready;
        let registration = if serves {
            self.registration.passing()
        } else {
            self.registration.clone()
        };
        let path = "/v1/agent/service/register?replace-existing-checks=true";
        self.agent.put_json(path, &registration).await?;
        if !self.registered {
            // An earlier process may have been killed while it shut down.
            let id = &self.registration.id;
            let path = format!("/v1/agent/service/maintenance/{id}?enable=false");
            self.agent.put(&path).await?;
        }
        self.registered = true;
        info!(log, "registered in Consul"; "event.action" => "registered",
            "quorate.consul.service" => &registration.id);
        Ok(())
    }

    /// Removes the catalogue entry of the agent's old id. An agent that loses its data gets a new
    /// id. If it returns before it is missed, the catalogue treats its name as taken and refuses
    /// its updates forever.
    async fn clear_the_way(&self, log: &Logger) -> Result<(), ConsulError> {
        let checks: Option<BTreeMap<String, AgentCheck>> =
            self.agent.get("/v1/agent/checks").await?;
        let mut checks = checks.unwrap_or_default().into_values();
        let Some(own) = checks.find(|check| check.service == self.registration.id) else {
            return Ok(());
        };
        let members: Option<Vec<GossipMember>> = self.agent.get("/v1/agent/members").await?;
        let mut members = members.unwrap_or_default().into_iter();
        let path = format!("/v1/catalog/node/{}", own.node);
        let known: Option<Option<ServiceEntry>> = self.agent.get(&path).await?;
        let agent = members.find(|member| member.name == own.node);
        let (Some(agent), Some(known)) = (agent, known.flatten()) else {
            return Ok(());
        };
        if agent.is_kept_out_by(&known.node) {
            let old = BTreeMap::from([("Node", &own.node)]);
            self.agent.put_json("/v1/catalog/deregister", &old).await?;
            info!(
                log,
                "removed what the catalogue knew of an earlier agent of this machine"
            );
        }
        Ok(())
    }
}
