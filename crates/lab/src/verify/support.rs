//! Finds out whether a cluster takes changes. One with a member before 0.3.0 does not.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::VerifyOptions;
use super::answer::ask;
use crate::Error;
use crate::client::{Client, Credentials, Request};
use crate::terminal::Streams;

/// How long the nodes of a new cluster may take to agree on their feature level.
const AGREED_WITHIN: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Why one of the nodes refuses changes, if any does. The request renews a key that does not exist.
async fn refusal(endpoints: &[String], credentials: &Credentials) -> Option<String> {
    let request = Request::json(
        "PATCH",
        "/v1/verify-absent?ttl=1",
        Some(&serde_json::json!({})),
    );
    for endpoint in endpoints {
        let answer = ask(&mut Client::new(endpoint).with(credentials), &request).await;
        match answer.map(|answer| answer.status) {
            Ok(405) => return Some(format!("{endpoint} runs a release without PATCH")),
            Ok(501) => return Some(format!("{endpoint} has a member that is too old for PATCH")),
            Ok(_) | Err(_) => {}
        }
    }
    None
}

/// Removes the workloads that an existing cluster is too old for, says so, and returns their names.
pub(super) async fn skip_unsupported(
    options: &mut VerifyOptions,
    streams: &mut Streams<'_>,
) -> Result<Vec<String>, Error> {
    let changing = options
        .workloads
        .iter()
        .filter(|it| it.value_type().is_some());
    let names: Vec<String> = changing.map(|it| format!("{it:?}")).collect();
    if names.is_empty() {
        return Ok(names);
    }
    let Some(why) = refusal(&options.endpoints, &options.credentials).await else {
        return Ok(Vec::new());
    };
    writeln!(streams.stderr, "skipping {}: {why}", names.join(", "))?;
    options.workloads.retain(|it| it.value_type().is_none());
    if options.workloads.is_empty() {
        return Err(Error::Usage(
            "the cluster is too old for all of --workloads: upgrade it, or choose from W1 to W7",
        ));
    }
    Ok(names)
}

/// Waits until a cluster that has just started takes changes. If it never does, they fail.
pub(super) async fn until_changes_are_taken(endpoints: &[String], credentials: &Credentials) {
    let begin = Instant::now();
    while refusal(endpoints, credentials).await.is_some() && begin.elapsed() < AGREED_WITHIN {
        sleep(ASK_EVERY).await;
    }
}
