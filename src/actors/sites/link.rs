//! One call to another site. Any of its nodes answers, so a call goes to the address that last worked.

use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use slog::{info, warn};
use tokio::time::Instant;

use super::members::survey;
use crate::actors::peers::client::{PeerClient, PeerClientError, To};
use crate::actors::peers::duplex::Duplex;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::view::site_board::{LinkTrouble, SiteBoard};
use crate::dynamo::sites::{
    Envelope, Invitation, LinkRefusal, Linking, SiteName, SiteRevision, SiteStage,
};
use crate::wire::site::{
    INVITATION_PATH, SITE_PATH, SiteAnswer, SiteCall, SiteQuestion, SiteReply,
};

/// Where a site listener takes the upgrade for a link to its shard. The caller's envelope follows.
const SHARD_PATH: &str = "/site/v1/shard/";

/// How long a small call may take.
const CALL_TIME: Duration = Duration::from_secs(6);
/// A large one gets more time, by this least rate in bytes per second.
const LEAST_RATE: u64 = 128 << 10;
/// For this long a call goes on to other nodes of the site, while they cannot take it.
const DETOUR_TIME: Duration = Duration::from_secs(1);
/// Each new connection delays some writes by its round trips, so a busy one is kept long.
const CONNECTION_LIFETIME: Duration = Duration::from_hours(1);

/// Calls other sites. Its connections belong to the thread on which it was made.
#[derive(Debug, Clone)]
pub struct SiteLink {
    pub node: NodeContext,
    /// `None` without a site listener.
    client: Option<PeerClient>,
}

/// The reply does not fit the question.
pub fn garbled() -> LinkTrouble {
    LinkTrouble::Broken("its answer cannot be read; check that it runs this release".to_owned())
}

/// The envelope in the path of an upgrade.
pub fn envelope_in(path: &str) -> Option<Envelope> {
    let encoded = BASE64_URL_SAFE_NO_PAD.decode(path.strip_prefix(SHARD_PATH)?);
    rmp_serde::from_slice(&encoded.ok()?).ok()
}

impl SiteLink {
    /// A link with the credentials that the node's board has.
    pub fn new(node: NodeContext) -> Self {
        let entrance = node.records.sites().lock().entrance.clone();
        let client =
            entrance.map(|it| PeerClient::keeping_connections(it.identity, CONNECTION_LIFETIME));
        Self { node, client }
    }

    pub fn board(&self) -> &SiteBoard {
        self.node.records.sites()
    }

    /// The envelope for a call. Take it before reading the states of that call.
    pub fn envelope(&self, site: &SiteName) -> Result<Envelope, LinkTrouble> {
        let (view, mut knowledge) = (self.node.view.load(), self.board().lock());
        let linking = view.linking().filter(|_| knowledge.basis.is_some());
        let starting = || {
            LinkTrouble::Unreachable("this node waits for most members of its own site".to_owned())
        };
        let linking = linking.ok_or_else(starting)?;
        knowledge.stored.fence.follow(linking);
        let token = linking.token;
        let first = SiteRevision { token, number: 0 };
        Ok(Envelope {
            settled: SiteRevision::latest([knowledge.settled, Some(first)], token),
            echo: knowledge.links.get(site).and_then(|link| link.settled),
            ..knowledge.stored.fence.envelope(linking, site)
        })
    }

    /// Opens a link to the leader of a site's shard. A way between sites may be silent for longer than one within a site.
    pub(super) async fn open_to_shard(&self, site: &SiteName, turn: usize) -> Option<Duplex> {
        let envelope = rmp_serde::to_vec_named(&self.envelope(site).ok()?).ok()?;
        let path = SHARD_PATH.to_owned() + &BASE64_URL_SAFE_NO_PAD.encode(envelope);
        let (client, address) = (self.client.as_ref()?, self.address(site, turn));
        let duplex = Duplex::open(client, &address, &path, To::default()).await?;
        Some(duplex.excusing(|| true))
    }

    /// Asks a question that carries no values.
    pub async fn ask(
        &self,
        site: &SiteName,
        question: SiteQuestion,
    ) -> Result<SiteAnswer, LinkTrouble> {
        self.call(SiteCall(self.envelope(site)?, question), None)
            .await
    }

    /// Asks every other site. Fails with the first one that does not answer.
    pub async fn ask_all(
        &self,
        linking: &Linking,
        question: &SiteQuestion,
    ) -> Result<Vec<(SiteName, SiteAnswer)>, SiteName> {
        try_join_all(linking.others().map(async |site| {
            let envelope = self
                .envelope(site)
                .ok()
                .filter(|it| it.list == linking.list.fingerprint());
            let call = SiteCall(envelope.ok_or_else(|| site.clone())?, question.clone());
            let answer = self.call(call, None).await.map_err(|_noted| site.clone())?;
            Ok((site.clone(), answer))
        }))
        .await
    }

    /// Makes a call, and notes its outcome for the status. With a deadline it is sent only once.
    pub async fn call(
        &self,
        call: SiteCall,
        deadline: Option<Instant>,
    ) -> Result<SiteAnswer, LinkTrouble> {
        let (site, began) = (&call.0.to, Instant::now());
        let body = rmp_serde::to_vec_named(&call).map_err(|_unreadable| garbled())?;
        let bytes = body.len() as u64;
        let (turn, reply) = self.deliver(site, body.into(), deadline).await;
        let (answer, tries_next) = match reply {
            Ok(SiteReply(envelope, mut answer)) => {
                if let Some((linking, envelope)) = self.node.view.load().linking().zip(envelope) {
                    self.board().heard(linking, &envelope);
                    answer = match answer {
                        Err(LinkRefusal::Outdated) if self.is_current(&envelope) => {
                            Ok(SiteAnswer::Later)
                        }
                        answer => answer.map_err(|why| why.explained(linking, site)),
                    };
                }
                self.board().link(site, |link| link.sent_bytes += bytes);
                // The node may be starting, or be cut off from its own site.
                let tries_next = matches!(
                    answer,
                    Ok(SiteAnswer::Later)
                        | Err(LinkRefusal::Unavailable
                            | LinkRefusal::NoSite
                            | LinkRefusal::OtherSite(_))
                );
                (
                    answer.map_err(|why| LinkTrouble::Refused(why.to_string())),
                    tries_next,
                )
            }
            Err(trouble) => (Err(trouble), true),
        };
        let outcome = answer.as_ref().map(drop).map_err(Clone::clone);
        let has_changed = self.board().link(site, |link| {
            link.turn = link.turn.max(turn + usize::from(tries_next));
            link.note_call(began, outcome)
        });
        match &answer {
            _ if !has_changed => {}
            Ok(_) => {
                info!(self.node.log, "site reachable"; "event.action" => "site-up", "quorate.site" => %site);
            }
            Err(why) => {
                warn!(self.node.log, "site unavailable"; "event.action" => "site-down",
                    "quorate.site" => %site, "error.message" => %why);
            }
        }
        match answer {
            Ok(SiteAnswer::Later) => {
                Err(LinkTrouble::Refused(LinkRefusal::Unavailable.to_string()))
            }
            answer => answer,
        }
    }

    /// Whether a new call would pass the floor in this reply. A refused one was then only overtaken by the
    /// removal of a tombstone.
    fn is_current(&self, reply: &Envelope) -> bool {
        let own = self.envelope(&reply.from);
        own.is_ok_and(|own| own.stage.exchanges() && own.mark >= reply.floor)
    }

    /// Gives a call to the first node that takes it, so that one which stops does not take the link down.
    /// Returns the last turn too.
    async fn deliver(
        &self,
        site: &SiteName,
        body: Bytes,
        deadline: Option<Instant>,
    ) -> (usize, Result<SiteReply, LinkTrouble>) {
        let (began, first) = (Instant::now(), self.board().link(site, |link| link.turn));
        let mut turn = first;
        loop {
            let address = self.address(site, turn);
            let reply = self
                .post((&address, SITE_PATH), body.clone(), deadline)
                .await;
            let reply =
                reply.and_then(|it| rmp_serde::from_slice(&it).map_err(|_unreadable| garbled()));
            let is_untouched = matches!(
                reply,
                Err(LinkTrouble::Unreachable(_))
                    | Ok(SiteReply(None, Err(LinkRefusal::Unavailable)))
            );
            if !is_untouched
                || began.elapsed() > DETOUR_TIME
                || turn + 1 >= first + self.addresses(site).len()
            {
                return (turn, reply);
            }
            turn += 1;
        }
    }

    /// Whether this site alone lists a name, and has never reached a cluster under it. All others must
    /// answer, and must have forgotten it as often.
    pub async fn is_only_added(&self, site: &SiteName) -> bool {
        let view = self.node.view.load();
        let Some(linking) = view.linking().filter(|it| it.others().count() > 1) else {
            return false;
        };
        let members = survey(&self.node, None).await;
        if !members.silent.is_empty()
            || members.links(site).any(|(_, link)| link.compared.is_some())
            || self.board().lock().stored.addresses.contains_key(site)
        {
            return false;
        }
        let agrees = async |other: &SiteName| {
            let answer = self.first_invitation(&self.addresses(other), false).await;
            answer.ok().flatten().is_some_and(|it| {
                !it.list.sites.contains(site) && it.list.forgotten == linking.list.forgotten
            })
        };
        let others = linking.others().filter(|other| *other != site);
        !join_all(others.map(agrees)).await.contains(&false)
    }

    /// Why this site may not take the list `next`, which lacks a home. The keys without a home must not be strong in another
    /// site. Unless some shared keys are or were strong, a site that does not answer has no objection.
    pub async fn objection_to(&self, next: &Linking) -> Option<String> {
        let asked = next.others().map(async |site| {
            match self.first_invitation(&self.addresses(site), false).await {
                Ok(theirs) => next.list.leaves_homeless(&theirs?.list).map(|prefix| format!(
                    "the prefix {prefix:?} is strong in site {site}, and needs a home; run `quorate strong set {prefix:?}` here"
                )),
                Err(_) if next.generation == 0 && next.list.on_shard.is_empty() => None,
Err(why) => Some(format!("the keys may still be strong in site {site}; bring it back, or run `quorate site forget {site}` first: {why}"
                )),
            }
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    /// Whether another site has opened its home of this prefix; `None` if it does not answer.
    pub async fn has_opened(&self, site: &SiteName, prefix: &str) -> Option<bool> {
        let theirs = self
            .first_invitation(&self.addresses(site), false)
            .await
            .ok()??;
        Some(theirs.list.homes.get(prefix) == Some(site) && !theirs.opening.contains(prefix))
    }

    /// The invitation of the first of these addresses that answers, with the floors of all listed sites
    /// but `own`. The site at these addresses may be outdated, and only the others would know.
    pub async fn invitation(
        &self,
        own: &SiteName,
        addresses: &[String],
    ) -> Result<Invitation, String> {
        let no_site = "the other cluster is no site, or is suspended, closed or copying; check `quorate site status` there";
        let invitation = self.first_invitation(addresses, true).await?;
        let mut invitation = invitation.ok_or(no_site)?;
        let mut others = self.ask_listed(own, &invitation).await;
        // The site at these addresses may have been forgotten itself.
        let is_newer = |it: &&Invitation| {
            it.stage == SiteStage::Linked && invitation.was_dropped_by(&it.from, &it.list)
        };
        if let Some(newer) = others.iter().flatten().find(is_newer) {
            invitation = newer.clone();
            others = self.ask_listed(own, &invitation).await;
        }
        for other in others {
            let other = other?;
            invitation.fence.join(&other.fence);
            invitation.answering.extend(other.answering);
        }
        let now = self.node.boards.time().estimate();
        invitation.fence = invitation.fence.anew(own, now);
        Ok(invitation)
    }

    /// The invitations of the other sites in that list. One that has not joined yet is left out.
    async fn ask_listed(&self, own: &SiteName, of: &Invitation) -> Vec<Result<Invitation, String>> {
        let listed = of.list.sites.iter();
        let asked = listed
            .filter(|it| ![own, &of.from].contains(it))
            .map(async |site| {
                let addresses = of.addresses.get(site).map_or(&[][..], Vec::as_slice);
                let answer = self.first_invitation(addresses, false).await;
                let advice = format!(
                    "all listed sites must answer; bring site {site} back, or forget it first"
                );
                answer.map_err(|why| format!("{advice}: {why}")).transpose()
            });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// `None` if the cluster there is no site, or cannot be the source of a copy that is needed.
    async fn first_invitation(
        &self,
        addresses: &[String],
        needs_source: bool,
    ) -> Result<Option<Invitation>, String> {
        let mut outcome = Err(
            "this site lists no other; a rejoin belongs in the site that was forgotten or restored"
                .to_owned(),
        );
        for address in addresses {
            let reply = self
                .post((address, INVITATION_PATH), Bytes::new(), None)
                .await;
            let reply = reply.and_then(|it| {
                rmp_serde::from_slice::<Option<Invitation>>(&it).map_err(|_unreadable| garbled())
            });
            match reply {
                Ok(Some(mut invitation))
                    if !needs_source || invitation.stage == SiteStage::Linked =>
                {
                    let known = invitation
                        .addresses
                        .entry(invitation.from.clone())
                        .or_default();
                    known.retain(|other| other != address);
                    known.insert(0, address.clone());
                    return Ok(Some(invitation));
                }
                Ok(_) => outcome = Ok(None),
                Err(trouble) => outcome = outcome.map_err(|_earlier| trouble.to_string()),
            }
        }
        outcome
    }

    /// The known addresses of a site: those that it has told, and those that the operator gave.
    pub fn addresses(&self, site: &SiteName) -> Vec<String> {
        let told = self.board().lock().stored.addresses.get(site).cloned();
        let (mut all, view) = (told.unwrap_or_default(), self.node.view.load());
        for seed in view
            .linking()
            .and_then(|it| it.seeds.get(site))
            .into_iter()
            .flatten()
        {
            if !all.contains(seed) {
                all.push(seed.clone());
            }
        }
        all
    }

    /// Nodes begin at different addresses, so that all nodes of the other site share the work.
    fn address(&self, site: &SiteName, turn: usize) -> String {
        let (all, view) = (self.addresses(site), self.node.view.load());
        let number = view.ring.as_ref().and_then(|ring| ring.number_of(&view.me));
        let first = number.map_or(0, |it| usize::from(it.0));
        all.get((first + turn) % all.len().max(1))
            .cloned()
            .unwrap_or_default()
    }

    async fn post(
        &self,
        (address, path): (&str, &str),
        body: Bytes,
        deadline: Option<Instant>,
    ) -> Result<Bytes, LinkTrouble> {
        let no_secret = || LinkTrouble::Unreachable("this node has no --site-listen".to_owned());
        let (client, to) = (self.client.as_ref().ok_or_else(no_secret)?, To::default());
        let time = CALL_TIME + Duration::from_secs(body.len() as u64 / LEAST_RATE);
        let reply = match deadline {
            Some(deadline) => client.post_once(address, path, body, to, deadline).await,
            None => client.post(address, path, body, to, time).await,
        };
        reply.map_err(|error| match error {
            PeerClientError::Unreachable => LinkTrouble::Unreachable(format!("cannot connect to {address}")),
            PeerClientError::Broken | PeerClientError::TimedOut => LinkTrouble::Broken(format!("{address}: {error}")),
            PeerClientError::Refused { status: 400, .. } => {
                LinkTrouble::Refused("it cannot read this call; check that it runs this release".to_owned())
            }
            PeerClientError::Refused { status: 401, .. } => LinkTrouble::Refused(format!(
                "{address} has another secret, or is no site listener; compare --site-secret-file and --site-listen"
            )),
            PeerClientError::Refused { status: 426 | 404, .. } => {
                LinkTrouble::Refused(format!("{address} is no site listener; name the port of --site-listen"))
            }
            PeerClientError::Refused { .. } => LinkTrouble::Refused(format!("{address}: {error}")),
        })
    }
}
