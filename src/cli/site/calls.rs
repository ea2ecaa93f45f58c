//! The requests of `quorate site`, and its waits.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::show::{self, NO_SITE};
use crate::cli::admin::AdminArgs;
use crate::cli::cluster::refused_with;
use crate::cli::failure::CliError;
use crate::config::is_host_port;
use crate::terminal::{Progress, Streams, cell, list};

const POLL_EVERY: Duration = Duration::from_millis(250);
/// A problem that is seen less often may be a refusal from before the last step.
const PASSING_POLLS: u32 = 12;
/// How long a join is repeated that the other site refuses.
const RETRY_TIME: Duration = Duration::from_secs(5);

/// The code of an `add` that waits for keys to become ordinary, and how long it is repeated.
pub(super) const STILL_STRONG: &str = "still_strong";
const MOVE_TIME: Duration = Duration::from_mins(1);

pub(super) const UNCHANGED: &str = "nothing was changed";

/// Parses the address of a site listener.
pub(super) fn address(text: &str) -> Result<String, &'static str> {
    let valid = is_host_port(text).then(|| text.to_owned());
    valid.ok_or("must be a host and the port of its --site-listen, such as us1:8084")
}

/// The answer to `GET /sites`, if this cluster is a site.
pub(super) async fn own_site(
    admin: &AdminArgs,
    streams: &mut Streams<'_>,
) -> Result<Value, CliError> {
    let sites = admin.get("/sites", streams).await?;
    let is_site = sites.get("site").is_some_and(Value::is_string);
    is_site
        .then_some(sites)
        .ok_or_else(|| CliError::Site(NO_SITE.to_owned()))
}

/// Sends a change to `/sites/{what}`. Every change is idempotent.
pub(super) async fn change(
    admin: &AdminArgs,
    what: &str,
    body: &Value,
    streams: &mut Streams<'_>,
) -> Result<Value, CliError> {
    let (path, start) = (format!("/sites/{what}"), Instant::now());
    // Another site refuses for a moment after its `create` or `add`.
    let asks_others = matches!(what, "join" | "rejoin");
    loop {
        let answer = admin.send("POST", &path, Some(body), streams).await;
        let may_pass = asks_others && refused_with(&answer, &["change_refused"]);
        let is_moving = refused_with(&answer, &[STILL_STRONG]) && start.elapsed() < MOVE_TIME;
        if !is_moving && (!may_pass || start.elapsed() >= RETRY_TIME) {
            return answer;
        }
        sleep(POLL_EVERY).await;
    }
}

/// Prints the result of a change, and on standard error what to do next.
pub(super) fn finish(
    admin: &AdminArgs,
    sites: &Value,
    done: &str,
    next: &str,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let show = |_: &Value, streams: &mut Streams<'_>| writeln!(streams.data, "{done}");
    admin.output.report(sites, show, streams)?;
    // Standard error is unbuffered, and must not overtake this output.
    streams.data.flush()?;
    let mut lines = next.lines();
    Ok(lines.try_for_each(|line| writeln!(streams.stderr, "{line}"))?)
}

/// Prints the result of a join or a rejoin.
pub(super) fn finish_copy(
    admin: &AdminArgs,
    sites: &Value,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let next = match show::text(sites, "stage") {
        "linked" => "the copy is complete; to check all links, run: quorate site status",
        _ => "shared keys get 503 here until the copy is complete; see quorate site status",
    };
    finish(admin, sites, &show::identity(sites), next, streams)
}

/// Waits until this site has copied the shared keys, and reports each lasting problem once.
pub(super) async fn until_copied(
    admin: &AdminArgs,
    streams: &mut Streams<'_>,
) -> Result<Value, CliError> {
    let (mut progress, mut seen) = (Progress::begin(), BTreeMap::new());
    loop {
        let sites = own_site(admin, streams).await?;
        let step = match show::text(&sites, "stage") {
            "linked" => return Ok(sites),
            "clearing" => "shared keys discarded",
            "copying" => "shared keys copied",
            _ => {
                return Err(CliError::Site(show::problems(&sites)?.join("; ")));
            }
        };
        for problem in show::obstacles(&sites) {
            let polls = seen.entry(problem.clone()).or_insert(0);
            *polls += 1;
            if *polls == PASSING_POLLS {
                progress.end(streams.stderr)?;
                writeln!(streams.stderr, "{problem}; still waiting")?;
            }
        }
        progress.update(step, show::percent(&sites), streams.stderr)?;
        sleep(POLL_EVERY).await;
    }
}

/// Waits until the named site, or every other one, has all writes that were acknowledged before now.
pub(super) async fn until_arrived(
    admin: &AdminArgs,
    name: Option<&str>,
    within: Duration,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let (start, mut progress) = (Instant::now(), Progress::begin());
    loop {
        // Measured before the request, since the answer may be delayed.
        let waited = start.elapsed();
        let sites = own_site(admin, streams).await?;
        let own = cell(sites.get("site"));
        let awaited = list(&sites, "sites").iter();
        let awaited = awaited.filter(|s| name.is_none_or(|name| show::text(s, "name") == name));
        let awaited: Vec<&Value> = awaited.collect();
        if awaited.is_empty() {
            let name = name.map_or_default(|name| format!(" {name}"));
            let why = format!("{own} lists no other site{name}; see quorate site status");
            return Err(CliError::Site(why));
        }
        let behind = awaited.iter().filter(|site| !has_arrived(site, waited));
        let behind: Vec<String> = behind.map(|site| show::link(site)).collect();
        if behind.is_empty() {
            progress.end(streams.stderr)?;
            let names: Vec<String> = awaited.iter().map(|s| cell(s.get("name"))).collect();
            let done = format!(
                "the writes of {own} have arrived in {}",
                names.join(" and ")
            );
            return finish(admin, &sites, &done, "", streams);
        }
        let behind = behind.join("; ");
        if waited >= within {
            return Err(CliError::Site(format!(
                "the writes of {own} have not all arrived within {within:?}: {behind}; see quorate \
                 site status"
            )));
        }
        progress.update(&behind, None, streams.stderr)?;
        sleep(POLL_EVERY).await;
    }
}

/// Whether the site has all writes that were acknowledged this long ago.
fn has_arrived(site: &Value, ago: Duration) -> bool {
    show::lag(site).is_some_and(|lag| lag <= ago)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn writes_have_arrived_once_the_lag_is_known_and_no_longer_than_the_wait() {
        for (lag, want) in [
            (json!(null), false),
            (json!(501), false),
            (json!(500), true),
        ] {
            let site = json!({"lag_ms": lag});
            assert_eq!(has_arrived(&site, Duration::from_millis(500)), want);
        }
    }
}
