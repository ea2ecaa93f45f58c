//! `quorate events`: what has happened in the cluster, and who has done it.

use std::io;
use std::num::NonZeroUsize;

use super::admin::AdminArgs;
use super::endpoints::positive;
use super::failure::CliError;
use crate::clock::Stamp;
use crate::terminal::{Streams, printable, table, with_head};
use crate::text::counted;
use crate::wire::events::{ClusterEvent, ClusterTimeline, EventGroup, TimelineEntry};

/// The table names at most this many of the nodes that have observed an event.
const NAMED: usize = 3;

/// The arguments of `events`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Show only the events about this member, and the failures that it has observed
    #[arg(long, value_name = "NAME")]
    member: Option<String>,
    /// Also show routine events, such as repairs and hints
    #[arg(long)]
    all: bool,
    /// Show only this many of the newest events
    #[arg(long, value_name = "N", default_value = "50", value_parser = positive::<NonZeroUsize>)]
    limit: NonZeroUsize,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Prints the newest events, with the oldest of them first.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let mut timeline: ClusterTimeline = args.admin.read("/timeline", streams).await?;
    timeline.events.retain(|it| {
        let is_wanted = args.all || it.event.group != EventGroup::Routine;
        is_wanted && args.member.iter().all(|name| it.concerns(name))
    });
    let older = timeline.events.len().saturating_sub(args.limit.get());
    timeline.events.drain(..older);
    if older > 0 {
        let (older, all) = (counted(older, "older event"), older + args.limit.get());
        writeln!(streams.stderr, "{older} not shown; --limit {all} shows all")?;
    }
    let report = serde_json::to_value(&timeline)?;
    let show = |_: &_, streams: &mut Streams<'_>| show(&timeline, args.member.as_deref(), streams);
    Ok(args.admin.output.report(&report, show, streams)?)
}

fn show(
    timeline: &ClusterTimeline,
    member: Option<&str>,
    streams: &mut Streams<'_>,
) -> io::Result<()> {
    if !timeline.events.is_empty() {
        let rows = timeline.events.iter().map(row);
        table(streams.data, &with_head(&["TIME", "NODE", "EVENT"], rows))?;
    } else if let Some(name) = member.map(printable) {
        let advice = "quorate members lists the names";
        writeln!(streams.data, "no event concerns \"{name}\"; {advice}")?;
    } else {
        writeln!(streams.data, "no events")?;
    }
    if !timeline.silent.is_empty() {
        writeln!(
            streams.data,
            "the events of {} are missing: no answer, or a release that keeps no events",
            printable(&timeline.silent.join(", "))
        )?;
    }
    Ok(())
}

/// The node of an act is the one that took the request.
fn row(TimelineEntry { event, seen_by }: &TimelineEntry) -> Vec<String> {
    let ClusterEvent { node, text, by, .. } = event;
    let (nodes, text) = match by {
        Some(by) => (node.clone(), format!("{text} ({by})")),
        None if seen_by.len() > NAMED => (counted(seen_by.len(), "node"), text.clone()),
        None => (seen_by.join(","), text.clone()),
    };
    vec![Stamp(event.time_ms).to_string(), nodes, text]
}
