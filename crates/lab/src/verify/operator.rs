//! Makes membership changes through the admin API, as `quorate cluster` does: stage, commit, wait.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::answer::{ask_json, get_json};
use super::members::MembershipChange;
use crate::Error;
use crate::client::{Client, Request};
use crate::harness::Cluster;

const ASK_EVERY: Duration = Duration::from_millis(50);

/// The time allowed for ready nodes to probe each other.
const UP_WITHIN: Duration = Duration::from_secs(10);

/// The time allowed for a change to be committed, with retries.
const AGREED_WITHIN: Duration = Duration::from_secs(40);

/// The time allowed for a single request to succeed, with retries.
const TAKEN_WITHIN: Duration = Duration::from_secs(20);

/// How often the progress of a change is measured.
const MEASURE_EVERY: Duration = Duration::from_secs(5);

/// The time allowed for each step of a change: to hand over a partition, to finish, and to exit.
pub(super) const OVER_WITHIN: Duration = Duration::from_mins(1);

/// Drives one membership change.
pub(super) struct Operator {
    pub(super) change: MembershipChange,
    /// Whether a joining node waits for a commit, instead of joining automatically.
    staged: bool,
    /// Selects the member to contact. It advances after each failure.
    turn: usize,
}

/// A member's answer to `/status`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Status {
    pub(super) ring: RingStatus,
    members: Vec<ListedMember>,
    /// The hints that it holds, by target node.
    pub(super) hints: BTreeMap<String, Value>,
    #[serde(default)]
    pub(super) vote_suspended: bool,
    clock_correction_ms: Option<i64>,
    waiting_for: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct RingStatus {
    pub(super) epoch: u64,
    /// The number of moving partitions.
    pub(super) moving: u64,
    staged: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct ListedMember {
    name: String,
    reachable: bool,
}

/// One member's report of the transfers.
#[derive(Debug, Deserialize)]
struct Transfers {
    transfers: Vec<ListedTransfer>,
}

/// One partition on its way.
#[derive(Debug, Deserialize)]
pub(super) struct ListedTransfer {
    pub(super) from: Option<String>,
    pub(super) to: String,
    pub(super) step: String,
}

/// Tells a slow change from a stuck one. Transfers give way to clients, so on a busy machine a
/// change may take any time.
pub(super) struct Patience {
    measured: Instant,
    progressed: Instant,
    flipped: usize,
}

impl Patience {
    pub(super) fn new() -> Self {
        Self {
            measured: Instant::now(),
            progressed: Instant::now(),
            flipped: 0,
        }
    }

    /// Whether to wait on. The count drops to 0 when the change ends or a node does not answer, so
    /// a single measurement proves nothing.
    pub(super) async fn lasts(&mut self, flipped: impl Future<Output = usize>) -> bool {
        if self.measured.elapsed() >= MEASURE_EVERY {
            let flipped = flipped.await;
            self.measured = Instant::now();
            if flipped > self.flipped {
                (self.flipped, self.progressed) = (flipped, self.measured);
            }
        }
        self.progressed.elapsed() < OVER_WITHIN
    }
}

impl Operator {
    /// Starts the joining node, and kills the node that is to be forgotten.
    pub(super) fn begin(
        cluster: &mut Cluster,
        change: MembershipChange,
        staged: bool,
    ) -> Result<Self, Error> {
        if let Some(new) = change.joining() {
            let is_staged = staged || change != MembershipChange::Join(new);
            let flags = ["--auto-commit", "false"];
            cluster.start_node_with(new, if is_staged { &flags } else { &[] }, &[])?;
        }
        if let MembershipChange::Forget(old) = change {
            cluster.kill(old)?;
        }
        if let Some(old) = change.departing() {
            cluster.leaves(old);
        }
        Ok(Self {
            change,
            staged,
            turn: 0,
        })
    }

    /// The member to contact next.
    pub(super) fn contact(&self, cluster: &Cluster) -> Option<usize> {
        let running = cluster.running();
        running.get(self.turn % running.len().max(1)).copied()
    }

    /// Fetches the status. After a failure, the next call contacts another member.
    pub(super) async fn poll_status(&mut self, cluster: &Cluster) -> Option<Status> {
        let status = status(&cluster.admin(self.contact(cluster)?)).await;
        self.turn += usize::from(status.is_none());
        status
    }

    pub(super) fn is_over(&self, cluster: &Cluster, status: &Status) -> bool {
        let has = |node| status.members.iter().any(|m| m.name == cluster.name(node));
        status.ring.moving == 0
            && self.change.joining().is_none_or(has)
            && !self.change.departing().is_some_and(has)
    }

    /// Whether nothing is left but to commit it.
    pub(super) fn is_staged(&self, cluster: &Cluster, status: &Status) -> bool {
        status.ring.moving == 0 && status.ring.staged.contains(&describe(cluster, self.change))
    }

    /// Requests the next step: staging or commit.
    pub(super) async fn advance(&mut self, cluster: &Cluster, status: &Status) {
        let joins_by_itself = matches!(self.change, MembershipChange::Join(_)) && !self.staged;
        if status.ring.moving > 0 || joins_by_itself {
            return;
        }
        let Some(contact) = self.contact(cluster) else {
            return;
        };
        let admin = cluster.admin(contact);
        let name = |node| cluster.name(node);
        let wanted = match self.change {
            _ if self.is_staged(cluster, status) => {
                self.turn += usize::from(!commit(&admin, status.ring.epoch).await);
                return;
            }
            // It stages itself when it has found the members.
            MembershipChange::Join(_) => return,
            MembershipChange::Leave(node) => json!({"change": "leave", "node": name(node)}),
            MembershipChange::Replace { old, new } => {
                json!({"change": "replace", "old": name(old), "new": name(new)})
            }
            MembershipChange::Forget(node) => {
                json!({"change": "forget", "node": name(node), "accept_data_loss": true})
            }
        };
        let done = send(&admin, "POST", "/cluster/stage", &wanted).await;
        self.turn += usize::from(!done);
    }

    /// Waits until the change is over and the departed node has exited. On a timeout, returns the
    /// unfinished step.
    pub(super) async fn until_over(
        mut self,
        cluster: &mut Cluster,
    ) -> Result<Option<String>, Error> {
        let what = describe(cluster, self.change);
        let (mut patience, mut last) = (Patience::new(), Status::default());
        loop {
            cluster.check()?;
            if let Some(status) = self.poll_status(cluster).await {
                if self.is_over(cluster, &status) {
                    break;
                }
                self.advance(cluster, &status).await;
                last = status;
            }
            if !patience.lasts(flipped(cluster, &self)).await {
                let RingStatus { epoch, moving, .. } = last.ring;
                let stuck = format!("{what}: {moving} partitions are moving in epoch {epoch}");
                return Ok(Some(stuck));
            }
            sleep(ASK_EVERY).await;
        }
        if let Some(old) = self.change.departing() {
            let has_exited = cluster.until_exited(old, OVER_WITHIN).await?;
            cluster.check()?;
            if !has_exited {
                let doing = doing(status(&cluster.admin(old)).await);
                let stuck = format!("{what}: the departing node has not exited ({doing})");
                return Ok(Some(stuck));
            }
            // Its place is free for another node.
            cluster.process(old).wipe()?;
        }
        if let Some(new) = self.change.joining() {
            cluster.joined(new);
        }
        Ok(None)
    }
}

/// What a node that should have exited says of itself.
fn doing(status: Option<Status>) -> String {
    let Some(status) = status else {
        return "it does not answer".to_owned();
    };
    let waiting = status.waiting_for.map(|why| format!("; {why}"));
    let epoch = status.ring.epoch;
    format!("it is in epoch {epoch}{}", waiting.unwrap_or_default())
}

/// The change as it appears in the list of staged changes.
pub(super) fn describe(cluster: &Cluster, change: MembershipChange) -> String {
    let name = |node| cluster.name(node);
    match change {
        MembershipChange::Join(new) => format!("join {}", name(new)),
        MembershipChange::Leave(old) => format!("leave {}", name(old)),
        MembershipChange::Replace { old, new } => {
            format!("replace {} {}", name(old), name(new))
        }
        MembershipChange::Forget(old) => format!("forget {}", name(old)),
    }
}

/// Stages all changes and commits them together. Returns `true` once partitions move or have moved,
/// and `false` on a timeout.
pub(super) async fn until_agreed(
    operators: &mut [Operator],
    cluster: &mut Cluster,
) -> Result<bool, Error> {
    let deadline = Instant::now() + AGREED_WITHIN;
    let mut turn = 0;
    while let Some(operator) = operators
        .get_mut(turn)
        .filter(|_| Instant::now() < deadline)
    {
        cluster.check()?;
        sleep(ASK_EVERY).await;
        let Some(status) = operator.poll_status(cluster).await else {
            continue;
        };
        if status.ring.moving > 0 || operator.is_over(cluster, &status) {
            return Ok(true);
        }
        // If every change is staged, the first operator commits.
        let unstaged = operators
            .iter()
            .position(|it| !it.is_staged(cluster, &status));
        turn = unstaged.unwrap_or(0);
        if let Some(operator) = operators.get_mut(turn) {
            operator.advance(cluster, &status).await;
        }
    }
    Ok(false)
}

/// Commits the plan as shown. Returns whether that succeeded.
pub(super) async fn commit(admin: &str, epoch: u64) -> bool {
    let Some(plan) = get_json::<Value>(admin, "/cluster/plan").await else {
        return false;
    };
    let shown = json!({"epoch": epoch, "without": plan.get("spared")});
    send(admin, "POST", "/cluster/commit", &shown).await
}

/// Marks a member as down, or as up again. Returns whether that succeeded.
pub(super) async fn steer(cluster: &Cluster, node: usize, is_down: bool) -> bool {
    let path = if is_down {
        "/cluster/down"
    } else {
        "/cluster/up"
    };
    let about = json!({"node": cluster.name(node)});
    send(&cluster.admin(node), "POST", path, &about).await
}

/// Repeats a request that is safe to repeat. A node refuses it while it starts. Returns `false` on a timeout.
pub(super) async fn send_until_taken(
    admin: &str,
    method: &'static str,
    path: &str,
    body: &Value,
) -> bool {
    let deadline = Instant::now() + TAKEN_WITHIN;
    while !send(admin, method, path, body).await {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(ASK_EVERY).await;
    }
    true
}

/// Sends a request with a body. Returns whether it succeeded.
pub(super) async fn send(admin: &str, method: &'static str, path: &str, body: &Value) -> bool {
    let request = Request::json(method, path, Some(body));
    let answer: Option<IgnoredAny> = ask_json(&mut Client::new(admin), &request).await;
    answer.is_some()
}

/// The transfers of the present change, as the operator's contact knows them.
pub(super) async fn transfers(cluster: &Cluster, operator: &Operator) -> Vec<ListedTransfer> {
    let Some(contact) = operator.contact(cluster) else {
        return Vec::new();
    };
    let all = get_json(&cluster.admin(contact), "/cluster/transfers").await;
    all.map_or_else(Vec::new, |all: Transfers| all.transfers)
}

/// The partitions that have not flipped yet.
pub(super) fn left(all: &[ListedTransfer]) -> impl Iterator<Item = &ListedTransfer> {
    all.iter().filter(|t| t.step != "flipped")
}

/// The number of transfers of the present change that have ended.
pub(super) async fn flipped(cluster: &Cluster, operator: &Operator) -> usize {
    let all = transfers(cluster, operator).await;
    all.len() - left(&all).count()
}

/// Fetches a node's status.
pub(super) async fn status(admin: &str) -> Option<Status> {
    get_json(admin, "/status").await
}

/// Whether the cluster has a shard that lacks a leader or a current replica.
pub(super) async fn is_shard_unsettled(admin: &str) -> bool {
    let shown: Option<Value> = get_json(admin, "/shards").await;
    shown.is_some_and(|it| it.pointer("/shards/0/settled") == Some(&Value::Bool(false)))
}

/// Whether every member is ready, reaches every other one, and knows the time.
pub(super) async fn are_all_up(cluster: &Cluster) -> bool {
    for (_, admin) in cluster.admins() {
        let status = status(&admin).await;
        if !status.is_some_and(|status| {
            status.clock_correction_ms.is_some()
                && status.members.iter().all(|member| member.reachable)
        }) {
            return false;
        }
    }
    cluster.not_ready().await.is_empty()
}

/// Waits until a cluster that has just started is all up. Returns `false` on a timeout.
pub(super) async fn until_all_up(cluster: &Cluster) -> bool {
    let deadline = Instant::now() + UP_WITHIN;
    while Instant::now() < deadline {
        if are_all_up(cluster).await {
            return true;
        }
        sleep(ASK_EVERY).await;
    }
    false
}

/// Waits until all members have the same epoch and no partition moves. On a timeout, describes what
/// is unfinished.
pub(super) async fn still_moving(cluster: &Cluster, within: Duration) -> Vec<String> {
    let deadline = Instant::now() + within;
    loop {
        let (mut out, mut epochs) = (Vec::new(), Vec::new());
        for (name, admin) in cluster.admins() {
            match status(&admin).await.map(|status| status.ring) {
                None => out.push(format!("{name} does not answer")),
                Some(RingStatus { epoch, moving, .. }) if moving > 0 => {
                    out.push(format!("{name}: {moving} partitions move in epoch {epoch}"));
                }
                Some(ring) => epochs.push(ring.epoch),
            }
        }
        epochs.dedup();
        if epochs.len() > 1 {
            out.push(format!("nodes are at different epochs: {epochs:?}"));
        }
        if out.is_empty() || Instant::now() > deadline {
            return out;
        }
        sleep(ASK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_setting_that_a_starting_node_refuses_is_repeated() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let admin = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for status in [503, 200] {
                let (mut stream, _) = listener.accept().unwrap();
                assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
                let answer = format!("HTTP/1.1 {status} X\r\ncontent-length: 2\r\n\r\n{{}}");
                stream.write_all(answer.as_bytes()).unwrap();
                // Closing the socket before the client does could reset the connection.
                drop(stream.read_to_end(&mut Vec::new()));
            }
        });
        assert!(send_until_taken(&admin, "PUT", "/background", &json!({})).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_is_stuck_only_when_no_more_partitions_flip() {
        let mut patience = Patience::new();
        assert!(patience.lasts(ready(0)).await);
        for (flipped, lasts) in [(7, true), (8, true), (8, false)] {
            sleep(OVER_WITHIN).await;
            assert_eq!(patience.lasts(ready(flipped)).await, lasts, "{flipped}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_that_ends_after_just_a_minute_is_not_stuck() {
        let mut patience = Patience::new();
        for flipped in (1..12).chain([0]) {
            sleep(OVER_WITHIN / 12).await;
            assert!(patience.lasts(ready(flipped)).await, "{flipped}");
        }
    }
}
