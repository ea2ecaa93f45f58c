//! Describes the answer of `GET /sites` as text, with advice for each problem.

use std::io;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use crate::terminal::{Streams, cell, joined, list, number, printable, span, table, with_head};
use crate::text::{bytes, counted};
use crate::verdict::{site_link, site_obstacles, site_symptoms};
use crate::wire::findings::Symptom;
use crate::wire::site_status::{LinkStatus, SitesStatus};

pub(super) const NO_SITE: &str = "this cluster is not a site; to make it the first one: quorate \
    site create NAME --share PREFIX. To link it to others: quorate site join NAME HOST:PORT";

fn typed(sites: &Value) -> SitesStatus {
    SitesStatus::deserialize(sites).unwrap_or_default()
}

fn lines(symptoms: &[Symptom]) -> Vec<String> {
    symptoms.iter().map(|it| printable(&it.detail)).collect()
}

/// One line for each problem.
pub(super) fn problems(sites: &Value) -> serde_json::Result<Vec<String>> {
    Ok(lines(&site_symptoms(&SitesStatus::deserialize(sites)?)))
}

pub(super) fn other_site<'a>(sites: &'a Value, name: &str) -> Option<&'a Value> {
    let mut others = list(sites, "sites").iter();
    others.find(|site| text(site, "name") == name)
}

pub(super) fn text<'a>(of: &'a Value, field: &str) -> &'a str {
    of.get(field).and_then(Value::as_str).unwrap_or_default()
}

pub(super) fn lag(site: &Value) -> Option<Duration> {
    site.get("lag_ms")?.as_u64().map(Duration::from_millis)
}

/// How much of the copy is done, if that is known.
pub(super) fn percent(sites: &Value) -> Option<u64> {
    typed(sites).percent()
}

/// This site's stage, with the progress of its copy.
fn stage(sites: &Value) -> String {
    let percent = percent(sites).map(|percent| format!(" ({percent} %)"));
    cell(sites.get("stage")) + &percent.unwrap_or_default()
}

/// The problems that the nodes report, of this site and of its links.
pub(super) fn obstacles(sites: &Value) -> Vec<String> {
    lines(&site_obstacles(&typed(sites)))
}

/// The state and lag of another site.
pub(super) fn link(site: &Value) -> String {
    LinkStatus::deserialize(site)
        .map_or_else(|_| cell(site.get("name")), |it| printable(&site_link(&it)))
}

/// This site's name, stage and prefixes.
pub(super) fn identity(sites: &Value) -> String {
    let shared = list(sites, "shared").iter();
    let shared: Vec<String> = shared.map(|p| format!("\"{}\"", cell(Some(p)))).collect();
    let (own, shared) = (cell(sites.get("site")), shared.join(", "));
    match text(sites, "stage") {
        "linked" => format!("site {own} shares {shared}"),
        _ => format!("site {own} is {}, and shares {shared}", stage(sites)),
    }
}

/// `quorate site status`.
pub(super) fn status(sites: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let out = &mut *streams.data;
    if text(sites, "site").is_empty() {
        return writeln!(out, "{NO_SITE}");
    }
    let mut wrong = problems(sites)?;
    if let silent @ [_, ..] = list(sites, "silent") {
        let silent = joined(silent, ", ");
        wrong.push(format!(
            "no answer from {silent} in this site; see quorate status"
        ));
    }
    let verdict = if wrong.is_empty() {
        "All well"
    } else {
        "Not all well"
    };
    writeln!(out, "{verdict}: {}", identity(sites))?;
    wrong
        .iter()
        .try_for_each(|line| writeln!(out, "- {line}"))?;
    writeln!(out)?;
    match list(sites, "sites") {
        [] => writeln!(
            out,
            "no other site is listed: quorate site add NAME HOST:PORT"
        )?,
        others => {
            let head = [
                "SITE",
                "STATE",
                "LAG",
                "BACKLOG",
                "SENT",
                "ROUND TRIP",
                "ADDRESSES",
            ];
            table(out, &with_head(&head, others.iter().map(row)))?;
            writeln!(
                out,
                "\nthese figures cover this site's writes; each other site reports on its own"
            )?;
        }
    }
    writeln!(out)?;
    for home in list(sites, "homes") {
        let (prefix, site) = (cell(home.get("prefix")), cell(home.get("site")));
        writeln!(out, "the home of \"{prefix}\" is {site}")?;
    }
    for prefix in list(sites, "strong") {
        writeln!(out, "the keys under \"{}\" are strong", cell(Some(prefix)))?;
    }
    let cleanup = sites.get("cleanup").unwrap_or(&Value::Null);
    let tombstones = counted(number(cleanup, "tombstones"), "tombstone");
    writeln!(
        out,
        "{tombstones} on this site's nodes; list {}",
        cell(sites.get("list"))
    )
}

fn row(site: &Value) -> Vec<String> {
    let time = |field| {
        let time = site.get(field).and_then(Value::as_u64);
        time.map_or_else(|| "-".to_owned(), |ms| span(Duration::from_millis(ms)))
    };
    vec![
        cell(site.get("name")),
        cell(site.get("state")),
        time("lag_ms"),
        // The backlog is hidden while the lag is unknown, because it lacks the keys that only the comparison can find.
        cell(site.get("backlog").filter(|_| lag(site).is_some())),
        bytes(number(site, "sent_bytes")),
        time("round_trip_ms"),
        joined(list(site, "addresses"), ","),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn linked() -> Value {
        json!({
            "site": "eu", "stage": "linked", "shared": ["cart/"], "problems": [], "copy": null,
            "homes": [{"prefix": "cart/1", "site": "eu", "open": true}],
            "cleanup": {"tombstones": 3, "blocked_by": []},
            "sites": [{"name": "us", "state": "linked", "problem": null, "lag_ms": 12,
                "addresses": [], "backlog": 0, "sent_bytes": 0}],
        })
    }

    #[test]
    fn each_problem_is_one_line_that_says_what_helps() {
        assert_eq!(problems(&linked()).unwrap(), [""; 0]);
        assert_eq!(link(&linked()["sites"][0]), "us is linked, lag 12 ms");
        let rows = [
            (
                "/stage",
                json!("copying"),
                "site eu is copying: shared keys",
            ),
            ("/problems", json!(["a\u{1b}[2J"]), "a\\u{1b}[2J"),
            ("/homes/0/open", json!(false), "\"cart/1\" that need its"),
            (
                "/cleanup/blocked_by",
                json!(["us"]),
                "until the site us is linked",
            ),
            ("/sites/0/problem", json!("why"), "site us: why"),
            ("/sites/0/state", json!("unreachable"), "us is unreachable"),
            (
                "/sites/0/state",
                json!("suspended"),
                "Run there: quorate site",
            ),
            ("/sites/0/lag_ms", json!(150_000), "site us is 2 min behind"),
            ("/sites/0/lag_ms", json!(null), "site us may lack writes"),
        ];
        for (path, value, want) in rows {
            let mut sites = linked();
            *sites.pointer_mut(path).unwrap() = value;
            let wrong = problems(&sites).unwrap();
            assert!(wrong.len() == 1 && wrong[0].contains(want), "{wrong:?}");
        }
    }
}
