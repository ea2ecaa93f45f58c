//! Gets the verdict from a node. If the node gives none, judges its status here, with the same function.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::cli::admin::AdminArgs;
use crate::cli::failure::CliError;
use crate::clock::stamp;
use crate::dynamo::node_id::NodeId;
use crate::terminal::Streams;
use crate::verdict::{Freshness, HealthSurvey, Vitals, judge};
use crate::wire::figures::Figures;
use crate::wire::findings::{ClusterVerdict, Finding, FindingKind};

/// How long the command waits for the findings in `PASSING` to end, which they often do by themselves. For example,
/// nodes that have just started compare their replicas within a second.
const PATIENCE: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(250);
const PASSING: [FindingKind; 3] = [FindingKind::Behind, FindingKind::Silent, FindingKind::Cut];

/// The answer of `GET /figures`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct FiguresAnswer {
    pub(super) node: String,
    pub(super) members: Vec<MemberAnswer>,
    verdict: Option<ClusterVerdict>,
}

#[derive(Debug, Deserialize)]
pub(super) struct MemberAnswer {
    pub(super) name: NodeId,
    pub(super) state: String,
    pub(super) figures: Option<Figures>,
    pub(super) freshness: Option<Freshness>,
}

/// A verdict, with the figures that it is based on.
pub(in crate::cli) struct JudgedCluster {
    pub(in crate::cli) verdict: ClusterVerdict,
    pub(super) figures: FiguresAnswer,
    /// Why the figures are incomplete, if they are.
    pub(super) failure: Option<String>,
}

/// Asks for the verdict. While it has a finding that may end by itself, asks again for up to `PATIENCE`.
pub(in crate::cli) async fn judged(
    admin: &AdminArgs,
    streams: &mut Streams<'_>,
) -> Result<JudgedCluster, CliError> {
    let start = Instant::now();
    loop {
        let judged = match admin.read::<FiguresAnswer>("/figures", streams).await {
            Ok(mut figures) => match figures.verdict.take() {
                Some(verdict) => JudgedCluster {
                    verdict,
                    figures,
                    failure: None,
                },
                None => judge_here(admin, "the node gave no verdict".to_owned(), streams).await?,
            },
            Err(why @ CliError::Unreachable(_)) => return Err(why),
            Err(why) => judge_here(admin, why.to_string(), streams).await?,
        };
        let may_pass = |it: &Finding| PASSING.contains(&it.kind) && it.member.is_some();
        if start.elapsed() >= PATIENCE || !judged.verdict.findings.iter().any(may_pass) {
            return Ok(judged);
        }
        sleep(POLL_EVERY).await;
    }
}

/// Judges the node's own status, after the survey of the members has failed.
async fn judge_here(
    admin: &AdminArgs,
    failure: String,
    streams: &mut Streams<'_>,
) -> Result<JudgedCluster, CliError> {
    let mut asked: Vitals = admin.read("/status", streams).await?;
    // The status calls a member unreachable if it is marked down, whether or not it answers.
    let down = asked.ring.clone().unwrap_or_default().down;
    for member in &mut asked.members {
        member.reachable |= down.contains(&member.name);
    }
    let mut survey = HealthSurvey {
        asked,
        failure: Some(failure),
        now_ms: stamp().0,
        ..HealthSurvey::default()
    };
    if survey.may_be_blocked() {
        // If this request fails, the verdict still names the members that block the move.
        survey.blocked = admin
            .read("/cluster/transfers", streams)
            .await
            .unwrap_or_default();
    }
    Ok(JudgedCluster {
        verdict: judge(&survey),
        figures: FiguresAnswer::default(),
        failure: survey.failure,
    })
}

impl FiguresAnswer {
    pub(super) fn member(&self, name: &str) -> Option<&MemberAnswer> {
        self.members.iter().find(|it| it.name.as_str() == name)
    }
}
