//! What must come true after the last fault, beside equal replicas and caches that fit their size.

use serde_json::json;

use super::{REPAIR_TIME, ask, of_admin, until_right};

/// Returns what has not come true.
pub async fn check(endpoints: &[String]) -> Vec<String> {
    let mut wrong = Vec::new();
    wrong.extend(until_right(REPAIR_TIME, async || problems(endpoints).await).await);
    for endpoint in endpoints {
        wrong.extend(failed_request(endpoint).await);
    }
    wrong.extend(until_right(REPAIR_TIME, async || leftovers(endpoints).await).await);
    wrong
}

/// The findings of the first node whose verdict is not "All well".
pub async fn problems(endpoints: &[String]) -> Option<String> {
    for endpoint in endpoints {
        let verdict = &of_admin(endpoint, "/figures").await["verdict"];
        if verdict["well"] != true {
            return Some(format!("the verdict at {endpoint} is {verdict}"));
        }
    }
    None
}

/// Writes, reads and deletes a key through one node. No request is repeated.
async fn failed_request(endpoint: &str) -> Option<String> {
    let (path, value) = (format!("/v1/afterwards-{endpoint}"), json!({"value": 1}));
    for (method, body) in [("POST", Some(&value)), ("GET", None), ("DELETE", None)] {
        let answer = ask(endpoint, method, &path, body).await;
        if !matches!(answer, Some((200..300, _))) {
            return Some(format!("{method} {path} fails without a fault: {answer:?}"));
        }
    }
    None
}

/// The tombstones and hints of the first node that has any.
async fn leftovers(endpoints: &[String]) -> Option<String> {
    for endpoint in endpoints {
        let status = of_admin(endpoint, "/status").await;
        let (tombstones, hints) = (&status["tombstones"], &status["hints"]);
        if *tombstones != 0 || *hints != json!({}) {
            let reaping = &status["reaping"];
            return Some(format!(
                "{endpoint} keeps {tombstones} tombstones and the hints {hints}: {reaping}"
            ));
        }
    }
    None
}
