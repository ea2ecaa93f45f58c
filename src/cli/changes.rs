//! The verbs that ask the store to change a value: `quorate add`, `insert`, `remove`, `field` and
//! `renew`. Each prints the value after the change, as `get` does.

use serde_json::{Map, Value, json};

use super::failure::CliError;
use super::records::{RecordArgs, RecordBody, ttl};
use super::value_argument::value;
use crate::client::RENEWAL;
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
        change: PatchArgs,
        /// Field name
        name: String,
        /// JSON value; other input is stored as a JSON string; - reads standard input
        #[arg(allow_hyphen_values = true)]
        value: String,
    },
    /// Add to the number in a field
    Add {
        #[command(flatten)]
        change: PatchArgs,
        /// Field name
        name: String,
        #[command(flatten)]
        amount: AmountArgs,
    },
    /// Remove fields
    Remove {
        #[command(flatten)]
        change: PatchArgs,
        /// Field names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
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
    change: PatchArgs,
    /// Members, as literal strings; put -- before one that starts with -
    #[arg(required = true, value_name = "MEMBER")]
    members: Vec<String>,
}

/// Sends the change. It goes to another endpoint only if it is known to have had no effect.
pub(super) async fn run(verb: Verb, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let (PatchArgs { record, ttl }, body) = verb.into_request(streams)?;
    let answer = record.ask("PATCH", Some(body.into_bytes()), ttl, streams);
    let answer = answer.await?;
    match record.show_refusal(&answer, streams) {
        Err(_) if answer.status == 405 => Err(CliError::NodeTooOld),
        Err(why) if answer.is_in_doubt() => Err(CliError::InDoubt(Box::new(why))),
        shown => shown,
    }?;
    let changed: RecordBody = serde_json::from_slice(&answer.body)?;
    if changed.value.is_empty() {
        let why = "changed: the key is now empty, or the token may not read it";
        writeln!(streams.stderr, "{why}")?;
    }
    record.show_values(&changed, &answer, streams)
}

impl Verb {
    /// The arguments of the request, and its body.
    fn into_request(self, streams: &mut Streams<'_>) -> Result<(PatchArgs, String), CliError> {
        let (change, body) = match self {
            Self::Add { change, amount } => (change, json!({"add": amount.amount})),
            Self::Insert(args) => (args.change, json!({"insert": args.members})),
            Self::Remove(args) => (args.change, json!({"remove": args.members})),
            Self::Renew(change) => return Ok((change, RENEWAL.to_owned())),
            Self::Field(FieldVerb::Set {
                change,
                name,
                value: text,
            }) => {
                // The value stays text, so that its numbers are not rounded.
                let (name, value) = (Value::from(name), value(&text, streams)?);
                let body = format!(r#"{{"fields":{{{name}:{{"set":{value}}}}}}}"#);
                return Ok((change, body));
            }
            Self::Field(FieldVerb::Add {
                change,
                name,
                amount,
            }) => (change, json!({"fields": {name: {"add": amount.amount}}})),
            Self::Field(FieldVerb::Remove { change, names }) => {
                let removed = |name| (name, json!({"remove": true}));
                let fields: Map<_, _> = names.into_iter().map(removed).collect();
                (change, json!({"fields": fields}))
            }
        };
        Ok((change, body.to_string()))
    }
}

/// Parses a time or `none` into the value of `?ttl=`.
fn lifetime(text: &str) -> Result<String, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok("none".to_owned());
    }
    let seconds = ttl(text).map_err(|why| format!("{why}, or none"))?;
    Ok(seconds.to_string())
}

fn amount(text: &str) -> Result<i64, &'static str> {
    let amount = text.parse().ok();
    amount.ok_or("must be a signed 64-bit integer, such as 5 or -1")
}
