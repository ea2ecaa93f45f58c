//! The verbs that ask the store to change a value: `quorate add`, `insert`, `remove`, `field`, `score`
//! and `renew`. Each prints the value after the change, or the entries that it names, as `get` does.

use serde_json::{Map, Value, json};

use super::failure::CliError;
use super::ranking;
use super::records::{RecordArgs, RecordBody};
use super::typed::time_to_live;
use super::value_argument::value;
use super::writes::SiteCountArgs;
use crate::client::{RENEWAL, Request};
use crate::terminal::Streams;

/// The subcommands that change a value.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// Add to a counter, and print the sum
    Add {
        #[command(flatten)]
        change: PatchArgs,
        #[command(flatten)]
        amount: AmountArgs,
    },
    /// Insert members into a set
    Insert(MemberArgs),
    /// Remove members from a set
    Remove(MemberArgs),
    /// Set, add to or remove a field of a map
    #[command(subcommand)]
    Field(FieldVerb),
    /// Set, add to, remove or list the scores of a sorted set
    #[command(subcommand)]
    Score(ScoreVerb),
    /// Set a key's expiry without changing its value
    #[command(mut_arg("ttl", |ttl| ttl.required(true).help(LIFETIME_HELP)))]
    Renew(PatchArgs),
}

/// The subcommands of `quorate field`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum FieldVerb {
    /// Write a field
    Set {
        #[command(flatten)]
        change: EntryPatchArgs,
        /// Field name
        name: String,
        /// JSON value; other input is stored as a JSON string; - reads standard input
        #[arg(allow_hyphen_values = true)]
        value: String,
    },
    /// Add to the number in a field
    Add {
        #[command(flatten)]
        change: EntryPatchArgs,
        /// Field name
        name: String,
        #[command(flatten)]
        amount: AmountArgs,
    },
    /// Remove fields
    Remove {
        #[command(flatten)]
        change: EntryPatchArgs,
        /// Field names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

/// The subcommands of `quorate score`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum ScoreVerb {
    /// Set a member's score
    Set(ScoreArgs),
    /// Add to a member's score, and print the sum
    #[command(mut_arg("score", |score| score.required(false).default_value("1")))]
    Add(ScoreArgs),
    /// Remove members
    Remove {
        #[command(flatten)]
        change: PatchArgs,
        /// Members, as literal strings; put -- before one that starts with -
        #[arg(required = true, value_name = "MEMBER")]
        members: Vec<String>,
    },
    /// Print each score, a tab and its member, the highest score first
    List(ranking::Args),
}

const LIFETIME_HELP: &str = "The key expires after this time: 90 or 90s, 30m, 12h, 7d; none makes \
    it permanent";

/// The arguments that all changes share.
#[derive(Debug, clap::Args)]
pub(super) struct PatchArgs {
    #[command(flatten)]
    record: RecordArgs,
    #[arg(long, value_name = "TIME", value_parser = lifetime,
        help = format!("{LIFETIME_HELP} [default: the expiry is unchanged]"))]
    ttl: Option<String>,
    #[command(flatten)]
    sites: SiteCountArgs,
}

/// A change, and how much of the new value it prints.
#[derive(Debug, clap::Args)]
pub(super) struct EntryPatchArgs {
    #[command(flatten)]
    patch: PatchArgs,
    /// Print only the named entries, which is faster for a large value
    #[arg(long)]
    minimal: bool,
}

/// The arguments of `score set` and `score add`.
#[derive(Debug, clap::Args)]
pub(super) struct ScoreArgs {
    #[command(flatten)]
    change: PatchArgs,
    /// Member, as a literal string; put -- before one that starts with -
    member: String,
    /// A number such as 10 or -1.5, inf or -inf
    #[arg(allow_hyphen_values = true, value_parser = score)]
    score: Value,
}

/// What is added to a counter.
#[derive(Debug, clap::Args)]
pub(super) struct AmountArgs {
    /// Integer to add; a negative one subtracts
    #[arg(value_name = "N", default_value = "1", allow_negative_numbers = true, value_parser = amount)]
    amount: i64,
}

/// The arguments of `insert` and `remove`.
#[derive(Debug, clap::Args)]
pub(super) struct MemberArgs {
    #[command(flatten)]
    change: EntryPatchArgs,
    /// Members, as literal strings; put -- before one that starts with -
    #[arg(required = true, value_name = "MEMBER")]
    members: Vec<String>,
}

/// Runs the subcommand.
pub(super) async fn run(verb: Verb, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let printing = |minimal| move |patch| EntryPatchArgs { patch, minimal };
    let (whole, minimal) = (printing(false), printing(true));
    let scored = |how: &str, args: ScoreArgs| {
        let body = json!({"scores": {args.member: {how: args.score}}});
        (minimal(args.change), body)
    };
    let (change, body) = match verb {
        Verb::Add { change, amount } => (whole(change), json!({"add": amount.amount})),
        Verb::Insert(args) => (args.change, json!({"insert": args.members})),
        Verb::Remove(args) => (args.change, json!({"remove": args.members})),
        Verb::Renew(change) => return send(whole(change), RENEWAL.to_owned(), streams).await,
        Verb::Field(FieldVerb::Set {
            change,
            name,
            value: text,
        }) => {
            // The value stays text, so that its numbers are not rounded.
            let (name, value) = (Value::from(name), value(&text, streams)?);
            let body = format!(r#"{{"fields":{{{name}:{{"set":{value}}}}}}}"#);
            return send(change, body, streams).await;
        }
        Verb::Field(FieldVerb::Add {
            change,
            name,
            amount,
        }) => (change, json!({"fields": {name: {"add": amount.amount}}})),
        Verb::Field(FieldVerb::Remove { change, names }) => {
            (change, json!({"fields": removals(names)}))
        }
        Verb::Score(ScoreVerb::Set(args)) => scored("set", args),
        Verb::Score(ScoreVerb::Add(args)) => scored("add", args),
        Verb::Score(ScoreVerb::Remove { change, members }) => {
            (minimal(change), json!({"scores": removals(members)}))
        }
        Verb::Score(ScoreVerb::List(args)) => return ranking::run(args, streams).await,
    };
    send(change, body.to_string(), streams).await
}

fn removals(names: Vec<String>) -> Map<String, Value> {
    let removed = |name| (name, json!({"remove": true}));
    names.into_iter().map(removed).collect()
}

const MINIMAL: &str = "prefer: return=minimal\r\n";

/// Sends the change. It goes to another endpoint only if it is known to have had no effect.
async fn send(
    args: EntryPatchArgs,
    body: String,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let PatchArgs { record, ttl, sites } = args.patch;
    let ttl = ttl.map(|ttl| format!("ttl={ttl}"));
    let mut request = Request {
        method: "PATCH",
        path: record.path(ttl.into_iter().chain(sites.parameter())),
        fields: if args.minimal { MINIMAL } else { "" }.to_owned(),
        body: Some(body.into_bytes()),
    };
    let mut answer = record.send(&request, streams).await?;
    // A huge key cannot be shown whole, and that refusal has changed nothing.
    if !args.minimal && answer.code() == "huge_key" {
        MINIMAL.clone_into(&mut request.fields);
        answer = record.send(&request, streams).await?;
    }
    match record.show_refusal(&answer, streams) {
        Err(why) if answer.is_in_doubt() => Err(CliError::InDoubt(Box::new(why))),
        shown => shown,
    }?;
    let changed = RecordBody::of(&answer)?;
    if changed.value.is_empty() {
        let why = "changed: the key is now empty, or the token may not read it";
        writeln!(streams.stderr, "{why}")?;
    } else if args.minimal && changed.entries.is_none() {
        let why = "changed: the node is too old for --minimal, so this is the whole value";
        writeln!(streams.stderr, "{why}")?;
    }
    record.show_values(&changed, &answer, streams)
}

/// Parses a score into its JSON. A number that is too large does not count as infinite.
fn score(text: &str) -> Result<Value, &'static str> {
    let is_word = !text.contains(|one: char| one.is_ascii_digit());
    match text.parse::<f64>() {
        Ok(number) if number.is_finite() => Ok(number.into()),
        Ok(number) if number.is_infinite() && is_word => Ok(number.to_string().into()),
        Ok(_) | Err(_) => Err("must be a 64-bit float such as 10 or -1.5, inf or -inf"),
    }
}

/// Parses a time or `none` into the value of `?ttl=`.
fn lifetime(text: &str) -> Result<String, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok("none".to_owned());
    }
    let seconds = time_to_live(text).map_err(|why| format!("{why}, or none"))?;
    Ok(seconds.to_string())
}

fn amount(text: &str) -> Result<i64, &'static str> {
    let amount = text.parse().ok();
    amount.ok_or("must be a signed 64-bit integer, such as 5 or -1")
}
