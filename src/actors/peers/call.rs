//! One call to another member. Transfers, anti-entropy and reaping are built from such calls.

use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::actors::peers::client::{PeerClient, PeerClientError, To};
use crate::actors::view::health::HealthBoard;
use crate::dynamo::membership::lifecycle::Answerer;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{ClusterId, Member, Ring};
use crate::security::peers::format_process_id;

/// The path that returns a node's process number.
pub const PROCESS_PATH: &str = "/peer/v1/life";
/// The timeout of that call. It must fit within the timeout of a greeting.
const PROCESS_TIME: Duration = Duration::from_millis(500);

/// The timeout for each member in [`ask_reachable`]. The console polls once a second.
pub const SURVEY_TIME: Duration = Duration::from_millis(800);

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The member did not answer, or refused to.
    #[error(transparent)]
    PeerClient(#[from] PeerClientError),
    /// The ring has no such member any more.
    #[error("the ring has changed")]
    RingChanged,
    /// The message is corrupt.
    #[error("the response was corrupted in transit")]
    Damaged,
}

/// Calls a member of the ring, with a timeout.
pub(crate) async fn ask<Q: Serialize, A: DeserializeOwned>(
    client: &PeerClient,
    (ring, member): (&Ring, &NodeId),
    path: &str,
    question: &Q,
    time: Duration,
) -> Result<A, AskError> {
    let member = ring.member(member).ok_or(AskError::RingChanged)?;
    let body = rmp_serde::to_vec_named(question).or(Err(AskError::Damaged))?;
    let to = To::node(Some(ring.cluster), &member.id);
    let answer = client.post(&member.addresses.peer, path, body, to, time);
    let answer = answer.await?;
    rmp_serde::from_slice(&answer).or(Err(AskError::Damaged))
}

/// Asks all other members at once. A member has no answer if it is too slow, or does not know the call. One that seems
/// to be lost is not asked, since it would delay every such call.
pub(crate) async fn ask_reachable<A: DeserializeOwned>(
    (client, health): (&PeerClient, &HealthBoard),
    (ring, me): (&Ring, &NodeId),
    path: &str,
) -> Vec<(NodeId, Option<A>)> {
    let others = ring.members.iter().filter(|member| member.id != *me);
    let asked = others.map(|member| async move {
        if health.of(&member.id).is_lost() {
            return (member.id.clone(), None);
        }
        let answer = ask(client, (ring, &member.id), path, &(), SURVEY_TIME).await;
        (member.id.clone(), answer.ok())
    });
    join_all(asked).await
}

/// Checks whether the expected process answers at a member's known address.
pub(crate) async fn who_answers(
    client: &PeerClient,
    cluster: ClusterId,
    member: &Member,
    process_id: u64,
) -> Answerer {
    let (at, to) = (&member.addresses.peer, To::node(Some(cluster), &member.id));
    let told = client
        .post(at, PROCESS_PATH, Vec::new(), to, PROCESS_TIME)
        .await;
    match told {
        Ok(told) if told == format_process_id(process_id).as_bytes() => Answerer::Itself,
        Ok(_) => Answerer::Another,
        Err(_) => Answerer::Nobody,
    }
}
