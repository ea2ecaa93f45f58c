//! `quorate dev --strong`: sets strong rules, and waits until they are in force.

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{ASK_EVERY, READY_WITHIN};
use crate::Error;
use crate::client::{Client, Credentials, HTTPS, Request};
use crate::harness::node::NodeProcess;
use crate::terminal::{flag, joined, list, printable};

const ROUTE: &str = "/cluster/strong";

/// Sets each rule. A new cluster refuses that until it has raised its feature level, so the requests are repeated.
pub(super) async fn set_rules(
    prefixes: &[String],
    nodes: &[NodeProcess],
    credentials: Option<&Credentials>,
) -> Result<(), Error> {
    let admin = nodes.first().ok_or(Error::AllDied)?.admin();
    let mut client = match credentials {
        Some(credentials) => Client::new([HTTPS, &admin].concat()).with(credentials),
        None => Client::new(admin),
    };
    let deadline = Instant::now() + READY_WITHIN;
    for prefix in prefixes {
        while let Some(why) = try_rule(&mut client, prefix).await? {
            if Instant::now() > deadline {
                return Err(Error::Rule(why));
            }
            sleep(ASK_EVERY).await;
        }
    }
    Ok(())
}

/// Returns why the rule is not in force yet. Fails if the prefix is invalid.
async fn try_rule(client: &mut Client, prefix: &str) -> Result<Option<String>, Error> {
    let change = Request::json("POST", ROUTE, Some(&json!({"prefix": prefix})));
    let mut shown = Value::Null;
    for request in [change, Request::get(ROUTE)] {
        let answer = match client.ask(&request, READY_WITHIN).await {
            Ok(answer) => answer,
            Err(broken) => return Ok(Some(broken.to_string())),
        };
        if !answer.is_success() {
            let why = printable(&answer.error_body().message);
            return if answer.status == 400 {
                Err(Error::Rule(why))
            } else {
                Ok(Some(why))
            };
        }
        shown = serde_json::from_slice(&answer.body).unwrap_or_default();
    }
    let awaited = joined(list(&shown, "waiting_for"), ", ");
    Ok(flag(&shown, "pending").then(|| format!("it waits for {awaited}")))
}
