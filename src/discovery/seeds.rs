//! Discovery from the operator's list of seeds. Names are resolved repeatedly, because one name may
//! stand for all nodes, and a node may change its address.

use std::collections::BTreeSet;
use std::time::Duration;

use actix::prelude::{Actor, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use futures_util::future::join_all;
use slog::{info, warn};

use super::{Depart, Discovery, PeersFound, Retire, Surroundings};
use crate::dynamo::membership::lifecycle::Permission;
use crate::names::{self, ResolvedName};

/// How often names are looked up.
const ROUND: Duration = Duration::from_secs(5);
/// The longest wait for a name in one round.
const LOOK_UP_TIME: Duration = Duration::from_secs(2);

/// The addresses, as the operator wrote them.
#[derive(Debug, Clone)]
pub struct SeedsSettings {
    /// `host:port` each.
    pub seeds: Vec<String>,
}

/// The actor; see the module.
#[derive(Debug)]
pub struct Seeds {
    addresses: Vec<String>,
    surroundings: Surroundings,
    published: Option<PeersFound>,
    /// The seeds whose last lookup failed.
    failing: BTreeSet<String>,
}

impl Seeds {
    fn look_up(&self, ctx: &mut Context<Self>) {
        let seeds = self.addresses.clone();
        let looking = async move {
            let looks = seeds.iter().map(|seed| names::renewed(seed, LOOK_UP_TIME));
            let known = join_all(looks).await;
            seeds.into_iter().zip(known).collect::<Vec<_>>()
        };
        ctx.spawn(looking.into_actor(self).map(|found, act, ctx| {
            act.log_failures(&found);
            act.publish(&found);
            ctx.run_later(ROUND, |act, ctx| act.look_up(ctx));
        }));
    }

    /// Logs each failure once, and once more when it ends.
    fn log_failures(&mut self, found: &[(String, ResolvedName)]) {
        let log = &self.surroundings.log;
        for (seed, known) in found {
            match &known.trouble {
                Some(why) if self.failing.insert(seed.clone()) => {
                    warn!(log, "name look-up failed; using the last known addresses";
                        "quorate.seed" => seed, "error.message" => why);
                }
                None if self.failing.remove(seed) => {
                    info!(log, "name look-up works again"; "quorate.seed" => seed);
                }
                Some(_) | None => {}
            }
        }
    }

    /// Publishes changed addresses. A round without any address is ignored as a resolver failure.
    fn publish(&mut self, found: &[(String, ResolvedName)]) {
        let at = |known: &ResolvedName| known.addresses.iter().map(ToString::to_string).collect();
        let found = found.iter().map(|(seed, known)| (seed.clone(), at(known)));
        let found = PeersFound(found.collect());
        let is_lost = found.addresses().is_empty() && !self.addresses.is_empty();
        if is_lost && self.published.is_some() {
            return;
        }
        if self.published.as_ref() != Some(&found) {
            self.surroundings.peers.do_send(found.clone());
            self.published = Some(found);
        }
    }
}

impl Discovery for Seeds {
    type Settings = SeedsSettings;

    const AT_FIRST: Permission = Permission::ALL;

    fn new(settings: SeedsSettings, surroundings: Surroundings) -> Self {
        Self {
            addresses: settings.seeds,
            surroundings,
            published: None,
            failing: BTreeSet::new(),
        }
    }
}

impl Actor for Seeds {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.look_up(ctx);
    }
}

/// Seeds keep no registration, so there is nothing to remove.
impl Handler<Retire> for Seeds {
    type Result = ();

    fn handle(&mut self, _: Retire, _ctx: &mut Self::Context) {}
}

impl Handler<Depart> for Seeds {
    type Result = ();

    fn handle(&mut self, _: Depart, _ctx: &mut Self::Context) {}
}
