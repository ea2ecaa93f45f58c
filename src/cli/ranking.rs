//! `quorate score list`: the members of a sorted set in the order of their scores.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use serde::de::Error as _;
use serde_json::value::RawValue;
use serde_json::{Error, Value};

use super::endpoints::positive;
use super::failure::CliError;
use super::records::{RecordArgs, RecordBody};
use crate::dynamo::record::Score;
use crate::terminal::{Streams, printable};

/// The arguments of `score list`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    record: RecordArgs,
    /// Reverse the order
    #[arg(long)]
    lowest_first: bool,
    /// Print at most this many members; the whole set is still read
    #[arg(long, value_name = "N", value_parser = positive::<NonZeroUsize>)]
    limit: Option<NonZeroUsize>,
}

/// Prints one member a line. Equal scores are ordered by name, as in Redis.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let answer = args.record.read(streams).await?;
    args.record.show_refusal(&answer, streams)?;
    let found = RecordBody::of(&answer)?;
    let set = found.typed_values().find(|(kind, _)| *kind == "sorted_set");
    let (_, set) = set.ok_or_else(|| found.wrong_type("sorted set"))?;
    let mut ranking = BTreeMap::new();
    for (member, json) in serde_json::from_str::<BTreeMap<String, &RawValue>>(set)? {
        let score = Score::of_json(json.get().as_bytes());
        let score = score.ok_or_else(|| Error::custom("a score is not a number"))?;
        ranking.insert((score, member), json.get());
    }
    let next = if args.lowest_first {
        BTreeMap::pop_first
    } else {
        BTreeMap::pop_last
    };
    let limit = args.limit.map_or(usize::MAX, NonZeroUsize::get);
    for ((_, member), score) in std::iter::from_fn(|| next(&mut ranking)).take(limit) {
        if args.record.output.is_json() {
            let member = Value::from(member);
            writeln!(streams.data, r#"{{"member":{member},"score":{score}}}"#)?;
        } else {
            let (score, member) = (score.trim_matches('"'), printable(&member));
            writeln!(streams.data, "{score}\t{member}")?;
        }
    }
    Ok(())
}
