//! Finds the members of a cluster, and opens a set of their snapshots that fit together.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::cli::admin::AdminArgs;
use crate::cli::failure::{AnswerExt, CliError};
use crate::client::connection::{Broken, segment};
use crate::client::download::Download;
use crate::client::{Client, Credentials, HTTPS, Request};
use crate::dynamo::node_id::NodeId;
use crate::terminal::printable;
use crate::wire::backup::{BackupDecoder, BackupHead, BackupRoster, BackupTotals};

/// The attempts while the members change, and the pause after each.
const ATTEMPTS: usize = 10;
const PAUSE: Duration = Duration::from_secs(1);
/// How long a node may send nothing of its snapshot.
const SILENCE: Duration = Duration::from_mins(2);

const NO_LEADER: &str =
    "a backup needs the leader of the shard, and none of its nodes leads; see quorate shards";

/// The means to call admin listeners.
struct AdminCalls<'a> {
    given: &'a [String],
    credentials: Credentials,
    timeout: Duration,
}

/// The admin address of each member of a backup.
type Endpoints = BTreeMap<NodeId, String>;

#[derive(Deserialize)]
struct HoldAnswer {
    hold: String,
}

/// A member's snapshot as it arrives.
pub(super) struct MemberSnapshot {
    pub(super) head: BackupHead,
    body: SnapshotBody,
    /// The pieces that were read to get the head, and their number of items.
    first: Option<(Vec<u8>, usize)>,
}

struct SnapshotBody {
    node: NodeId,
    download: Download,
    decoder: BackupDecoder,
}

/// Opens the snapshots of all members except those named. All of them have the roster's ring, and
/// none was taken before every member had a hold. The flag says whether they may have only a part of a
/// transaction on strong keys.
pub(super) async fn snapshots(
    admin: &AdminArgs,
    without: &[NodeId],
) -> Result<(BackupRoster, Vec<MemberSnapshot>, bool), CliError> {
    let (given, credentials, timeout) = admin.connection()?;
    let calls = AdminCalls {
        given,
        credentials,
        timeout,
    };
    let mut obstacle = String::new();
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            sleep(PAUSE).await;
        }
        let (roster, endpoints) = calls.discover(without).await?;
        if let Some(node) = roster.parting.iter().find(|node| !without.contains(node)) {
            obstacle = changing_members(&format!(
                "{node} has left, and is still handing over its hints"
            ));
            continue;
        }
        let opened = calls.open(&endpoints).await?;
        let mut heads = opened.iter().map(|snapshot| &snapshot.head);
        if roster.has_shard && heads.clone().filter(|head| head.has_shard).count() != 1 {
            NO_LEADER.clone_into(&mut obstacle);
            continue;
        }
        // The rows of the shard may be later than the ring, so keys may have left them.
        if roster.has_shard && calls.discover(without).await?.0.epoch != roster.epoch {
            obstacle = changing_members("the ring has changed while the snapshots were taken");
            continue;
        }
        let Some(head) = heads.find(|head| head.epoch != roster.epoch) else {
            let may_split = roster.has_strong_keys;
            return Ok((roster, opened, may_split));
        };
        let (node, found, wanted) = (&head.node, head.epoch, roster.epoch);
        obstacle = changing_members(&format!(
            "the ring of {node} is at epoch {found}, not {wanted}"
        ));
    }
    Err(CliError::Backup(obstacle))
}

fn changing_members(why: &str) -> String {
    format!(
        "the members are changing: {why}; try again when the change has ended, or leave that \
        node out with --without"
    )
}

impl AdminCalls<'_> {
    async fn call<T: DeserializeOwned>(
        &self,
        (method, path): (&'static str, &str),
        endpoint: &str,
    ) -> Result<T, CliError> {
        let mut client = Client::new(endpoint).with(&self.credentials);
        let request = Request::json(method, path, None);
        let answer = client.ask(&request, self.timeout).await;
        let answer = answer.map_err(|why| CliError::Unreachable(vec![(endpoint.into(), why)]))?;
        Ok(serde_json::from_slice(&answer.successful()?.body)?)
    }

    /// Asks the given addresses for the newest ring. Members that are not among them are reached at
    /// the addresses that they advertise.
    async fn discover(&self, without: &[NodeId]) -> Result<(BackupRoster, Endpoints), CliError> {
        let asked = self
            .given
            .iter()
            .map(|at| self.call::<BackupRoster>(("GET", "/backup"), at));
        let (mut found, mut failures) = (Vec::new(), Vec::new());
        for (at, answer) in self.given.iter().zip(join_all(asked).await) {
            match answer {
                Ok(roster) => found.push((at, roster)),
                Err(why) => failures.push(why),
            }
        }
        let Some((first, newest)) = found.iter().max_by_key(|(_, roster)| roster.epoch) else {
            // A refusal says more than silence.
            let is_silence = |why: &CliError| matches!(why, CliError::Unreachable(_));
            let why = failures.into_iter().min_by_key(is_silence);
            return Err(why.unwrap_or(CliError::Usage("--admin names no address")));
        };
        if let Some((other, _)) = found.iter().find(|(_, r)| r.cluster != newest.cluster) {
            return Err(CliError::Backup(format!(
                "{first} and {other} belong to different clusters; give --admin the nodes of one"
            )));
        }
        let mut endpoints = chosen(newest, without)?;
        let scheme = if first.starts_with(HTTPS) { HTTPS } else { "" };
        for (node, endpoint) in &mut endpoints {
            *endpoint = match found.iter().find(|(_, roster)| roster.node == *node) {
                Some((given, _)) => (*given).clone(),
                None => format!("{scheme}{}", printable(endpoint)),
            };
        }
        let mut roster = newest.clone();
        roster.time_ms = found.iter().find_map(|(_, roster)| roster.time_ms);
        roster.parting = self.verify(&endpoints, &roster.cluster).await?;
        Ok((roster, endpoints))
    }

    /// Checks that each member answers at its address, and names all that do not. Returns the
    /// former members that any of them still reaches.
    async fn verify(&self, endpoints: &Endpoints, cluster: &str) -> Result<Vec<NodeId>, CliError> {
        let asked = endpoints
            .values()
            .map(|at| self.call::<BackupRoster>(("GET", "/backup"), at));
        let (mut parting, mut names, mut reasons) = (Vec::new(), Vec::new(), Vec::new());
        for ((node, at), answer) in endpoints.iter().zip(join_all(asked).await) {
            let why = match answer {
                Ok(roster) if roster.node == *node && roster.cluster == cluster => {
                    parting.extend(roster.parting);
                    continue;
                }
                Ok(other) if other.node == *node => format!("{at} belongs to another cluster"),
                Ok(other) => format!(
                    "{} answers at its address {at}; give each node an `admin` address that other \
                    machines reach, and an `admin-token-file`",
                    other.node
                ),
                Err(
                    why @ CliError::Refused {
                        status: 401 | 403, ..
                    },
                ) => return Err(of(node, why)),
                Err(why) => why.to_string(),
            };
            names.push(node.as_str());
            reasons.push(format!("  {node}: {why}\n"));
        }
        if names.is_empty() {
            return Ok(parting);
        }
        Err(CliError::Backup(format!(
            "a backup needs every member:\n{}If a member has another admin address from here, add \
            it to --admin. Or use --without {}: writes that only those members hold will then be \
            missing",
            reasons.concat(),
            names.join(",")
        )))
    }

    /// Begins a hold on every member.
    async fn begin(&self, endpoints: &Endpoints, path: &str) -> Result<Vec<HoldAnswer>, CliError> {
        let holds = endpoints.iter().map(async |(node, at)| {
            self.call(("POST", path), at)
                .await
                .map_err(|why| of(node, why))
        });
        try_join_all(holds).await
    }

    /// Takes a hold on every member, and only then their snapshots.
    async fn open(&self, endpoints: &Endpoints) -> Result<Vec<MemberSnapshot>, CliError> {
        let holds = self.begin(endpoints, "/backup").await?;
        let opened = endpoints.iter().zip(holds).map(async |((node, at), held)| {
            let client = Client::new(at).with(&self.credentials);
            let path = format!("/backup/{}", segment(&held.hold));
            let download = patiently(node, client.download(&path)).await?;
            MemberSnapshot::begin(SnapshotBody {
                node: node.clone(),
                download: download.map_err(|answer| of(node, answer.refusal()))?,
                decoder: BackupDecoder::default(),
            })
            .await
        });
        try_join_all(opened).await
    }
}

/// The members to back up, with their advertised addresses.
fn chosen(roster: &BackupRoster, without: &[NodeId]) -> Result<Endpoints, CliError> {
    let mut members = roster.members.clone();
    let is_known = |node: &&NodeId| members.contains_key(node) || roster.parting.contains(node);
    if let Some(unknown) = without.iter().find(|node| !is_known(node)) {
        let names: Vec<&str> = members.keys().map(NodeId::as_str).collect();
        return Err(CliError::Backup(format!(
            "--without names {unknown}, but the members are {}",
            names.join(", ")
        )));
    }
    members.retain(|node, _| !without.contains(node));
    if members.is_empty() {
        return Err(CliError::Usage("--without leaves no member to back up"));
    }
    Ok(members)
}

impl MemberSnapshot {
    /// Reads as far as the head.
    async fn begin(mut body: SnapshotBody) -> Result<Self, CliError> {
        let (mut bytes, mut items) = (Vec::new(), 0);
        while let Some((piece, more)) = body.next().await? {
            bytes.extend(piece);
            items += more;
            if let Some(head) = body.decoder.head().cloned() {
                if head.node != body.node {
                    return Err(failed(&body.node, format!("{} has sent it", head.node)));
                }
                let first = Some((bytes, items));
                return Ok(Self { head, body, first });
            }
        }
        Err(failed(&body.node, "it is empty"))
    }

    /// The next bytes, and the number of items that they complete.
    pub(super) async fn next(&mut self) -> Result<Option<(Vec<u8>, usize)>, CliError> {
        match self.first.take() {
            None => self.body.next().await,
            first => Ok(first),
        }
    }

    /// The head and the totals, if the whole snapshot has arrived.
    pub(super) fn finish(self) -> Result<(BackupHead, BackupTotals), CliError> {
        let finished = self.body.decoder.finish();
        finished.map_err(|why| failed(&self.body.node, why))
    }
}

impl SnapshotBody {
    async fn next(&mut self) -> Result<Option<(Vec<u8>, usize)>, CliError> {
        let Some(piece) = patiently(&self.node, self.download.next()).await? else {
            return Ok(None);
        };
        let items = self.decoder.push(&piece);
        let items = items.map_err(|why| failed(&self.node, why))?;
        Ok(Some((piece, items.len())))
    }
}

/// Waits for a node to send something, at most for [`SILENCE`].
async fn patiently<T>(
    node: &NodeId,
    reading: impl Future<Output = Result<T, Broken>>,
) -> Result<T, CliError> {
    let read = timeout(SILENCE, reading).await;
    let read = read.unwrap_or(Err(Broken::TimedOut));
    read.map_err(|why| failed(node, why))
}

fn failed(node: &NodeId, why: impl Display) -> CliError {
    CliError::Backup(format!(
        "the snapshot of {node} failed: {why}. No backup was made; try again, or use --without {node}"
    ))
}

fn of(node: &NodeId, why: CliError) -> CliError {
    CliError::OfMember(node.to_string(), Box::new(why))
}
