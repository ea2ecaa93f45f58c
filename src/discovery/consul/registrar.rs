//! Keeps the node registered. A registration that is lost or removed is renewed within seconds.

use std::collections::BTreeMap;
use std::rc::Rc;

use slog::info;
use tokio::sync::watch;

use super::agent::ConsulError;
use super::entry::{self, AgentCheck, GossipMember, Registration, Service, ServiceEntry};
use super::repeated_error::RepeatedError;
use super::{ConsulContext, maintenance, pause};
use crate::dynamo::membership::lifecycle::NodeState;

/// Checks of the agent for each check of the catalogue.
const ROUNDS: u32 = 10;

/// Keeps the node registered until it leaves.
pub(super) async fn keep(context: Rc<ConsulContext>, mut leaving: watch::Receiver<bool>) {
    let log = &context.surroundings.log;
    let mut errors = RepeatedError::new(log.clone(), "registration");
    let mut agent_errors = RepeatedError::new(log.clone(), "entry of this machine's agent");
    let (mut rounds, mut is_first) = ((0..ROUNDS).cycle(), true);
    while !*leaving.borrow() {
        let registered = register(&context, is_first).await;
        errors.note(&registered);
        is_first &= registered.is_err();
        if registered.is_ok() && rounds.next() == Some(0) {
            tokio::select! {
                _ = leaving.changed() => return,
                removed = remove_stale_agent(&context) => agent_errors.note(&removed),
            }
        }
        tokio::select! {
            _ = leaving.changed() => return,
            () = pause(context.surroundings.dice) => {}
        }
    }
}

/// Registers the node if this process has not done so yet, or if the agent's copy differs.
async fn register(context: &ConsulContext, is_first: bool) -> Result<(), ConsulError> {
    let (agent, id) = (&context.agent, entry::id(&context.settings));
    let mut registration = Registration::of(&context.settings);
    let known: Option<Service> = agent.get(&format!("/v1/agent/service/{id}")).await?;
    if !is_first && known.is_some_and(|known| registration.is_known_as(&known)) {
        return Ok(());
    }
    if (context.surroundings.state)() == NodeState::Ready {
        registration.set_passing();
    }
    let path = "/v1/agent/service/register?replace-existing-checks=true";
    agent.put_json(path, &registration).await?;
    if is_first {
        // An earlier process may have been killed while it shut down.
        maintenance::end(agent, &id).await?;
    }
    info!(context.surroundings.log, "registered in Consul"; "event.action" => "registered",
        "quorate.consul.service" => &id);
    Ok(())
}

/// Removes the catalogue entry of the agent's old id. An agent that loses its data gets a new id.
/// If it returns before it is missed, the catalogue treats its name as taken and refuses its
/// updates forever.
async fn remove_stale_agent(context: &ConsulContext) -> Result<(), ConsulError> {
    let (agent, log) = (&context.agent, &context.surroundings.log);
    let id = entry::id(&context.settings);
    let checks: Option<BTreeMap<String, AgentCheck>> = agent.get("/v1/agent/checks").await?;
    let mut checks = checks.unwrap_or_default().into_values();
    let Some(own) = checks.find(|check| check.service == id) else {
        return Ok(());
    };
    let members: Option<Vec<GossipMember>> = agent.get("/v1/agent/members").await?;
    let mut members = members.unwrap_or_default().into_iter();
    let path = format!("/v1/catalog/node/{}", own.node);
    let known: Option<Option<ServiceEntry>> = agent.get(&path).await?;
    let member = members.find(|member| member.name == own.node);
    let (Some(member), Some(known)) = (member, known.flatten()) else {
        return Ok(());
    };
    if member.conflicts_with(&known.node) {
        let old = BTreeMap::from([("Node", &own.node)]);
        agent.put_json("/v1/catalog/deregister", &old).await?;
        info!(
            log,
            "stale Consul entries of this machine's previous agent removed"
        );
    }
    Ok(())
}
