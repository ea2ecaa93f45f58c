//! What the members of one site ask each other about the links: their reports, and to store a fence.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::SaveMeta;
use crate::dynamo::quorum::Fault;
use crate::dynamo::sites::{Fence, Linking, MemberReport, SiteName, SiteSurvey};
use crate::wire::site::{MEMBER_PATH, META_LINKS, MemberCall, StoredLinks};

/// How long a member may take to answer.
const ASK_TIME: Duration = Duration::from_secs(2);

/// Changes what the node stores about sites, durably.
pub async fn store_links(
    node: &NodeContext,
    change: impl FnOnce(&mut StoredLinks),
) -> Result<(), Fault> {
    // The message is queued under the lock, so that the latest change is saved last.
    let saved = {
        let stored = &mut node.records.sites().lock().stored;
        change(stored);
        let encoded = rmp_serde::to_vec_named(stored).or(Err(Fault::Broken))?;
        node.store
            .send(SaveMeta(vec![(META_LINKS, encoded.into())]))
    };
    saved.await.or(Err(Fault::Broken))?
}

/// Answers another member, or this one.
pub async fn answer_member(node: &NodeContext, call: MemberCall) -> Result<MemberReport, Fault> {
    let view = node.view.load();
    view.check_epoch(call.epoch)?;
    if let Some(linking) = view.linking() {
        node.records.sites().lock().stored.fence.follow(linking);
    }
    if let Some(fence) = call.fence {
        store_links(node, |stored| stored.fence.join(&fence)).await?;
    }
    let board = node.records.sites();
    let (knowledge, now) = (board.lock(), board.now());
    let links = knowledge.links.iter();
    Ok(MemberReport {
        process_id: knowledge.process_id,
        address: knowledge.entrance.as_ref().map(|it| it.address.clone()),
        fence: knowledge.stored.fence.clone(),
        is_restored: knowledge.stored.is_restored,
        cleared: knowledge.cleared,
        tombstones: knowledge.tombstones,
        links: links
            .map(|(site, link)| (site.clone(), link.report(now)))
            .collect(),
    })
}

/// Asks all members for their reports. With a fence, each stores that first.
pub async fn survey(node: &NodeContext, fence: Option<Fence>) -> SiteSurvey {
    let view = node.view.load();
    let mut survey = SiteSurvey {
        epoch: view.epoch(),
        write_quorum: node.quorums.write,
        ..SiteSurvey::default()
    };
    let Some(ring) = view.ring.as_deref() else {
        return survey;
    };
    survey.write_quorum = ring.least_holders(survey.write_quorum);
    let call = MemberCall {
        epoch: ring.epoch,
        fence,
    };
    let asked = ring.members.iter().map(async |member| {
        let report = if member.id == view.me {
            answer_member(node, call.clone()).await.ok()
        } else if node.reaches(&member.id) {
            node.ask((ring, &member.id), MEMBER_PATH, &call, ASK_TIME)
                .await
                .ok()
        } else {
            None
        };
        (member.id.clone(), report)
    });
    for (member, report) in join_all(asked).await {
        match report {
            Some(report) => drop(survey.reports.insert(member, report)),
            None => survey.silent.push(member),
        }
    }
    survey
}

/// Has every member store these floors.
pub async fn store_floors(
    node: &NodeContext,
    linking: &Linking,
    floors: &BTreeMap<SiteName, u64>,
) -> Result<(), Fault> {
    let mut fence = linking.start.clone();
    fence.raise_floors(floors);
    store_everywhere(node, fence).await
}

async fn store_everywhere(node: &NodeContext, fence: Fence) -> Result<(), Fault> {
    let is_stored = survey(node, Some(fence)).await.silent.is_empty();
    is_stored.then_some(()).ok_or(Fault::Unreachable)
}

/// Raises the site's mark above that of every call so far, and returns it.
pub async fn raise_mark(node: &NodeContext) -> Result<u64, Fault> {
    let before = survey(node, None).await;
    if !before.silent.is_empty() {
        return Err(Fault::Unreachable);
    }
    let highest = before
        .reports
        .into_values()
        .map(|it| it.fence)
        .max_by_key(|it| it.mark);
    let now = node.boards.time().estimate();
    let fence = highest.ok_or(Fault::NotReady)?.raised(now);
    let mark = fence.mark;
    store_everywhere(node, fence).await.map(|()| mark)
}

/// Has every member store a revision above those in a survey of all, and returns it.
pub async fn raise_revision(
    node: &NodeContext,
    linking: &Linking,
    all: &SiteSurvey,
) -> Option<u64> {
    let mut fence = linking.start.clone();
    all.reports.values().for_each(|it| fence.join(&it.fence));
    let revision = Some(fence.revision.unwrap_or(0).saturating_add(1));
    let after = survey(node, Some(Fence { revision, ..fence })).await;
    let is_stored = after
        .reports
        .values()
        .all(|it| it.fence.revision >= revision);
    revision.filter(|_| is_stored && after.silent.is_empty() && after.epoch == all.epoch)
}
