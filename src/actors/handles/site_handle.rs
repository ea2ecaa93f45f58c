//! What other sites may ask of this one. It reaches shared keys and nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::site_owner::SiteOwner;
use crate::actors::requests::handle::{NodeHandle, Readiness};
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::request::{Options, Read, Write};
use crate::actors::ring::node_context::as_owner;
use crate::actors::sites::link::SiteLink;
use crate::actors::sites::members::{store_floors, survey};
use crate::actors::view::off_worker::off_worker;
use crate::actors::view::replica::{ReadReply, ReplicaRead, ReplicaWrite};
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Decision, Fault, WriteQuorum};
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::{Placement, Ring, Strength};
use crate::dynamo::sites::{Envelope, Invitation, LinkRefusal, Linking, RecordPatch};
use crate::dynamo::version::Context;
use crate::wire::home::{HomeCall, HomeRequest};
use crate::wire::site::{
    KeyStates, OwnerCall, OwnerQuestion, SiteAnswer, SiteCall, SiteQuestion, SiteReply,
};
use crate::wire::state::{decode_context, decode_state, encode_context, encode_state};

/// How long the replicas may take to merge a state.
const MERGE_TIME: Duration = Duration::from_secs(4);
/// How long an owner may take to read a record.
const READ_TIME: Duration = Duration::from_secs(2);
/// The keys that are merged at once. More would delay this site's own writes.
const AT_ONCE: usize = 128;

/// One worker's answers to other sites.
#[derive(Clone)]
pub struct SiteHandle {
    pub owner: SiteOwner,
    pub link: SiteLink,
    pub router: ReplicaRouter,
    /// Runs the requests for the homes in this site.
    pub clients: NodeHandle,
}

type Answered = Result<SiteAnswer, LinkRefusal>;

impl SiteHandle {
    /// The list, for a cluster that joins; `None` if this one is no site.
    pub fn invitation(&self) -> Result<Option<Invitation>, LinkRefusal> {
        let view = self.link.node.view.load();
        let Some(linking) = view.linking() else {
            return view
                .ring
                .as_ref()
                .map(|_| None)
                .ok_or(LinkRefusal::Unavailable);
        };
        let others = linking
            .others()
            .map(|site| (site.clone(), self.link.addresses(site)));
        let mut addresses: BTreeMap<_, _> = others.collect();
        let mut knowledge = self.link.board().lock();
        knowledge.stored.fence.follow(linking);
        knowledge.basis.ok_or(LinkRefusal::Unavailable)?;
        addresses.insert(linking.name.clone(), knowledge.addresses.clone());
        let answering = knowledge.links.iter().filter(|(_, link)| link.is_up());
        Ok(Some(Invitation {
            answering: answering.map(|(site, _)| site.clone()).collect(),
            opening: linking.opening.clone(),
            from: linking.name.clone(),
            stage: linking.stage,
            list: linking.list.clone(),
            addresses,
            fence: knowledge.stored.fence.clone(),
        }))
    }

    /// Judges a call, and answers it.
    pub async fn answer(&self, SiteCall(envelope, question): SiteCall) -> SiteReply {
        let view = self.link.node.view.load();
        let (Some(ring), Some(linking)) = (view.ring.as_deref(), view.linking()) else {
            return SiteReply(None, Err(LinkRefusal::NoSite));
        };
        let is_serving = !matches!(
            self.clients.readiness(),
            Readiness::NoQuorum | Readiness::Draining
        );
        let (Ok(own), true) = (self.link.envelope(&envelope.from), is_serving) else {
            return SiteReply(None, Err(LinkRefusal::Unavailable));
        };
        self.link.board().heard(linking, &envelope);
        let admitted = self
            .link
            .board()
            .lock()
            .stored
            .fence
            .admit(linking, &envelope);
        let answer = match admitted {
            Ok(()) if !question.keys().iter().all(|key| linking.shares(key)) => {
                Err(LinkRefusal::NotShared)
            }
            // The site follows the caller's generation soon.
            Ok(())
                if (question.highest_stamp())
                    .is_some_and(|it| ring.precedes_generation_of(it.term.era)) =>
            {
                Ok(SiteAnswer::Later)
            }
            // One question that fails does not take the link down.
            Ok(()) => match self.dispatch((ring, linking), &envelope, question).await {
                Err(LinkRefusal::Unavailable) => Ok(SiteAnswer::Later),
                answer => answer,
            },
            Err(refusal) => Err(refusal),
        };
        SiteReply(Some(own), answer)
    }

    async fn dispatch(
        &self,
        (ring, linking): (&Ring, &Linking),
        caller: &Envelope,
        question: SiteQuestion,
    ) -> Answered {
        let node = &self.link.node;
        Ok(match question {
            SiteQuestion::Hello => SiteAnswer::Hello {
                addresses: self.link.board().lock().addresses.clone(),
                time: node.boards.time().now(),
                rules: ring.shared_expiry_rules(),
            },
            SiteQuestion::Progress => {
                let survey = survey(node, None).await;
                let is_complete = survey.lag(&caller.from, caller.token).is_some()
                    && !linking.stage.is_incomplete()
                    && !ring.has_pending_shared_keys();
                let parts = survey.links(&caller.from).map(|(_, link)| link.progress);
                SiteAnswer::Progress(
                    is_complete,
                    parts.fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1)),
                )
            }
            SiteQuestion::Merge(states) => {
                let (all, failed) = (states.len(), self.merge_all(ring, states).await);
                self.link.board().lock().has_changes = true;
                // Another node of this site may reach more of its owners.
                if failed.len() == all {
                    SiteAnswer::Later
                } else {
                    SiteAnswer::Differing(failed)
                }
            }
            SiteQuestion::Contexts(keys) => self.contexts(ring, keys).await,
            SiteQuestion::Patch(key, part, digests) => {
                let answer = self.merge_patch(ring, key, part, digests).await;
                answer.ok_or(LinkRefusal::Unavailable)?
            }
            SiteQuestion::Roots(roots) => self.compare_roots(ring, roots).await,
            SiteQuestion::Floors(mut floors) => {
                floors.retain(|site, _| linking.list.sites.contains(site));
                store_floors(node, linking, &floors)
                    .await
                    .or(Err(LinkRefusal::Unavailable))?;
                SiteAnswer::Differing(Vec::new())
            }
            SiteQuestion::Owner(
                _,
                OwnerQuestion::Confirm(_) | OwnerQuestion::Expired(_) | OwnerQuestion::Forget(_),
            ) if linking.stage.is_incomplete() => {
                return Err(LinkRefusal::Unavailable);
            }
            SiteQuestion::Owner(number, question) => {
                let answer = self.ask_owners(ring, number, question).await;
                answer.ok_or(LinkRefusal::Unavailable)?
            }
            SiteQuestion::Home(call) => self.run_at_home(linking, &call).await?,
        })
    }

    /// The owners of a partition that can answer, the best one first.
    fn able_owners(&self, row: &Placement) -> Vec<NodeId> {
        let mut owners = self.router.by_preference(&row.owners);
        owners.retain(|it| self.router.reaches(it) && !self.router.has_losses(it));
        owners.sort_by_key(|it| self.router.is_full(it));
        owners
    }

    fn owner_of(&self, ring: &Ring, partition: u16) -> Option<NodeId> {
        let row = ring.placement(Partition::new(partition)?);
        self.able_owners(row).into_iter().next()
    }

    /// The owners with which another site's records are compared. Usually one is enough. Before a home of strong keys
    /// opens, a majority must have each state, and the incoming owners of a move cannot be asked.
    fn compared_owners(&self, ring: &Ring, partition: u16) -> Option<Vec<NodeId>> {
        if !(ring.membership.linking.iter()).any(|it| it.opens_strong_keys()) {
            return Some(vec![self.owner_of(ring, partition)?]);
        }
        let row = ring.placement(Partition::new(partition)?);
        let owners = self.able_owners(row);
        let majority = owners.get(..=row.owners.len() / 2)?;
        row.incoming.is_none().then(|| majority.to_vec())
    }

    /// Passes a question on. An entry of a comparison differs if it does at any owner that is asked.
    async fn ask_owners(
        &self,
        ring: &Ring,
        partition: u16,
        question: OwnerQuestion,
    ) -> Option<SiteAnswer> {
        let ask = async |owner: &NodeId, question| {
            let call = OwnerCall::Partition(partition, question);
            self.owner
                .ask(&self.link.node, (ring, owner), call)
                .await
                .ok()
        };
        if !matches!(question, OwnerQuestion::Leaves(_) | OwnerQuestion::Keys(_)) {
            return ask(&self.owner_of(ring, partition)?, question).await;
        }
        let owners = self.compared_owners(ring, partition)?;
        let mut differing = BTreeSet::new();
        for answer in join_all(owners.iter().map(|it| ask(it, question.clone()))).await {
            let SiteAnswer::Differing(places) = answer? else {
                return None;
            };
            differing.extend(places);
        }
        Some(SiteAnswer::Differing(differing.into_iter().collect()))
    }

    async fn compare_roots(&self, ring: &Ring, roots: Vec<(u16, u64)>) -> SiteAnswer {
        let (mut by_owner, mut differing, mut unknown) =
            (BTreeMap::<_, Vec<_>>::new(), Vec::new(), Vec::new());
        for (partition, root) in roots {
            let owners = self.compared_owners(ring, partition);
            unknown.extend(owners.is_none().then_some(partition));
            for owner in owners.into_iter().flatten() {
                by_owner.entry(owner).or_default().push((partition, root));
            }
        }
        let asked = by_owner.iter().map(|(owner, roots)| {
            self.owner.ask(
                &self.link.node,
                (ring, owner),
                OwnerCall::Roots(roots.clone()),
            )
        });
        for (answer, roots) in join_all(asked).await.into_iter().zip(by_owner.values()) {
            if let Ok(SiteAnswer::Roots(some, others)) = answer {
                differing.extend(some);
                unknown.extend(others);
            } else {
                unknown.extend(roots.iter().map(|(partition, _)| partition));
            }
        }
        SiteAnswer::Roots(differing, unknown)
    }

    async fn contexts(&self, ring: &Ring, keys: Vec<Bytes>) -> SiteAnswer {
        let contexts = keys.into_iter().map(|key| async move {
            encode_context(&self.context_of(ring, key).await.unwrap_or_default())
        });
        let contexts = futures_util::stream::iter(contexts).buffered(AT_ONCE);
        SiteAnswer::Contexts(contexts.collect().await)
    }

    /// The earliest context of a key among the first W owners that answer. The other site sends the changes since this
    /// context, and W owners must be able to merge them.
    async fn context_of(&self, ring: &Ring, key: Bytes) -> Option<Context> {
        let router = &self.router;
        let read = ReplicaRead {
            key: Key::new(key).ok()?,
            wanted: Wanted::Base,
            context: as_owner(ring.epoch, READ_TIME),
        };
        let owners = ring.placement(read.key.hash().partition()).owners.iter();
        let replies: FuturesUnordered<_> = owners
            .filter(|owner| router.reaches(owner) && !router.has_losses(owner))
            .map(|owner| router.replica(owner).read.send(read.clone()))
            .map(|reply| tokio::time::timeout(READ_TIME, reply))
            .collect();
        let contexts = replies.filter_map(|reply| async move {
            let reply = reply.ok()?.ok()?.ok()?;
            reply.map_or(Some(Context::empty()), |it| decode_context(&it).ok())
        });
        let contexts: Vec<Context> = contexts.take(router.write_quorum(None)).collect().await;
        (contexts.into_iter()).reduce(|a, b| if a.covers_all(&b) { b } else { a })
    }

    /// Completes a patch from an owner's record, and has W owners merge the result.
    async fn merge_patch(
        &self,
        ring: &Ring,
        key: Bytes,
        part: Bytes,
        digests: Vec<u64>,
    ) -> Option<SiteAnswer> {
        let key = Key::new(key).ok()?;
        let owner = self.owner_of(ring, key.hash().partition().number())?;
        let read = ReplicaRead {
            key: key.clone(),
            wanted: Wanted::Whole,
            context: as_owner(ring.epoch, READ_TIME),
        };
        let merge = async move |own: Result<ReadReply, Fault>| {
            let own = own.ok()??;
            let complete = move || {
                let part = decode_state(&part).ok()?;
                let whole = RecordPatch { part, digests }.complete(&decode_state(&own).ok()?);
                Some(whole.map(|it| encode_state(&it)))
            };
            let whole = match off_worker(true, complete).await? {
                Ok(whole) => whole,
                Err(buckets) => return Some(SiteAnswer::Differing(buckets)),
            };
            let is_merged = self.merge(ring, key, whole).await;
            self.link.board().lock().has_changes = true;
            is_merged.then(|| SiteAnswer::Differing(Vec::new()))
        };
        self.router.with_read(&owner, read, merge).await
    }

    /// Returns the places of the states that too few replicas have merged.
    async fn merge_all(&self, ring: &Ring, states: KeyStates) -> Vec<usize> {
        let merges = states
            .into_iter()
            .enumerate()
            .map(async |(place, (key, state))| {
                let key = Key::new(key).ok();
                let is_merged = match key {
                    Some(key) => self.merge(ring, key, state).await,
                    None => false,
                };
                (!is_merged).then_some(place)
            });
        let outcomes = futures_util::stream::iter(merges).buffer_unordered(AT_ONCE);
        let mut failed: Vec<usize> = outcomes.filter_map(async |it| it).collect().await;
        failed.sort_unstable();
        failed
    }

    /// Whether W owners have merged the state, and of a strong key a majority. One that misses it gets it through anti-entropy.
    async fn merge(&self, ring: &Ring, key: Key, state: Bytes) -> bool {
        let (router, row) = (&self.router, ring.placement(key.hash().partition()));
        let least = match ring.strength(key.as_bytes()) {
            Strength::Ordinary => 1,
            Strength::Starting | Strength::Strong | Strength::Ending => ring.replicas / 2 + 1,
        };
        let mut quorum = WriteQuorum::new(row, router.write_quorum(None).max(least));
        quorum.discount(|owner| router.has_losses(owner));
        let mut outcomes: FuturesUnordered<_> = (row.writers().cloned())
            .map(|owner| {
                let write = ReplicaWrite {
                    key: key.clone(),
                    state: state.clone(),
                    context: as_owner(ring.epoch, MERGE_TIME),
                };
                let sent = router
                    .reaches(&owner)
                    .then(|| router.replica(&owner).write.send(write));
                async move {
                    let Some(sent) = sent else {
                        return (owner, Err(Fault::Unreachable));
                    };
                    let outcome = tokio::time::timeout(MERGE_TIME, sent).await;
                    (
                        owner,
                        outcome
                            .ok()
                            .and_then(Result::ok)
                            .unwrap_or(Err(Fault::Broken)),
                    )
                }
            })
            .collect();
        while let Some((owner, outcome)) = outcomes.next().await {
            if quorum.record(&owner, outcome) == Decision::Done {
                actix::spawn(outcomes.count());
                return true;
            }
        }
        false
    }

    async fn run_at_home(&self, linking: &Linking, call: &HomeCall) -> Answered {
        let (request, trace) = call.request().ok_or(LinkRefusal::Unavailable)?;
        let options = Options {
            quorum: call.quorum,
            strict: call.is_strict,
            monotonic: !call.is_strict && matches!(request, HomeRequest::Read(..)),
            sites: call.sites,
            ..Options::new(trace)
        };
        Ok(SiteAnswer::Home(match request {
            HomeRequest::Read(key, wanted) if linking.shares(key.as_bytes()) => {
                let found = self
                    .clients
                    .read(Read {
                        key,
                        wanted,
                        options,
                    })
                    .await;
                found.map_or_else(Into::into, Into::into)
            }
            HomeRequest::Write(operation) if linking.shares(operation.key.as_bytes()) => {
                let written = self
                    .clients
                    .write(Write {
                        operation: *operation,
                        options,
                    })
                    .await;
                written.map_or_else(Into::into, Into::into)
            }
            HomeRequest::Read(..) | HomeRequest::Write(_) => return Err(LinkRefusal::NotShared),
        }))
    }
}
