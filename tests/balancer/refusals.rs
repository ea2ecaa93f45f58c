//! Nodes that refuse requests: when the balancer keeps using them, and what it tells clients.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use super::edges::register;
use crate::support::balancer::Balancer;
use crate::support::consul::Consul;
use crate::support::{Client, eventually, free_address};

const SOON: Duration = Duration::from_secs(20);
/// More requests than nginx needs to exclude a failing node.
const REQUESTS: usize = 10;

/// A fake node. `answer` maps a request's head to a status and a body, or to `None` to close the
/// connection.
fn node(
    consul: &Consul,
    name: &str,
    answer: impl Fn(&str) -> Option<(u16, Value)> + Send + 'static,
) {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    register(consul, name, &socket.local_addr().unwrap().to_string());
    std::thread::spawn(move || {
        for stream in socket.incoming() {
            let (mut stream, mut head) = (stream.unwrap(), vec![0; 4096]);
            let read = stream.read(&mut head).unwrap();
            let Some((status, body)) = answer(&String::from_utf8_lossy(&head[..read])) else {
                continue;
            };
            let body = body.to_string();
            let length = body.len();
            let lines = "content-type: application/json\r\nconnection: close\r\n";
            let head = format!("HTTP/1.1 {status} -\r\n{lines}content-length: {length}\r\n");
            write!(stream, "{head}\r\n{body}").unwrap();
        }
    });
}

/// Two nodes that answer with their names. Those in `refusing` refuse requests whose head contains
/// `text`.
fn two_nodes(consul: &Consul, refusing: &[&str], text: &'static str, code: &'static str) {
    for name in ["n1", "n2"] {
        let refuses = refusing.contains(&name);
        node(consul, name, move |head| {
            Some(if refuses && head.contains(text) {
                (503, json!({"code": code}))
            } else {
                (200, json!({"node": name}))
            })
        });
    }
}

/// The nodes that answered some requests, all of which succeeded.
fn served(url: &str) -> BTreeSet<String> {
    let client = Client::new();
    let node = |_| {
        let answer = client.get(url);
        assert_eq!(answer.status, 200, "{url}: {answer:?}");
        answer.json()["node"].as_str().unwrap().to_owned()
    };
    (0..REQUESTS).map(node).collect()
}

fn names<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
    names.map(str::to_owned).into()
}

/// The node is healthy, but reaches too few replicas for these requests.
#[test]
#[ignore = "make test-full"]
fn a_node_that_refuses_requests_for_more_replicas_still_gets_the_others() {
    let consul = Consul::start();
    two_nodes(&consul, &["n1"], "quorum=3", "quorum_not_met");
    let balancer = Balancer::start("nginx-1.22", &consul);
    let url = balancer.url("/v1/key");
    eventually(SOON, "both nodes are used", || {
        let answer = Client::new().get(&url);
        answer.status == 200 && served(&url) == names(["n1", "n2"])
    });
    for query in ["quorum=3", "mode=strict&quorum=3"] {
        assert_eq!(served(&format!("{url}?{query}")), names(["n2"]), "{query}");
        assert_eq!(served(&url), names(["n1", "n2"]), "after {query}");
    }
}

/// Simulates a key whose owners are down. The nodes that report this are healthy and still get all
/// other requests.
#[test]
#[ignore = "make test-full"]
fn a_key_without_a_quorum_takes_no_node_from_the_others() {
    let consul = Consul::start();
    two_nodes(&consul, &["n1", "n2"], "/v1/lost", "quorum_not_met");
    let balancer = Balancer::start("nginx-1.22", &consul);
    let (key, lost) = (balancer.url("/v1/key"), balancer.url("/v1/lost"));
    eventually(SOON, "both nodes are used", || {
        let answer = Client::new().get(&key);
        answer.status == 200 && served(&key) == names(["n1", "n2"])
    });
    for _ in 0..REQUESTS {
        let refused = Client::new().get(&lost);
        let seen = (refused.status, refused.json()["code"].clone());
        assert_eq!(seen, (503, json!("quorum_not_met")), "{refused:?}");
        assert_eq!(served(&key), names(["n1", "n2"]));
    }
}

#[test]
#[ignore = "make test-full"]
fn what_an_overloaded_node_refuses_is_sent_to_another_one() {
    let consul = Consul::start();
    two_nodes(&consul, &["n1"], "GET", "overloaded");
    let balancer = Balancer::start("nginx-1.22", &consul);
    eventually(SOON, "both nodes are there", || {
        balancer.rotation().len() == 2
    });
    let url = balancer.url("/v1/key");
    eventually(SOON, "nginx uses them", || {
        Client::new().get(&url).status == 200
    });
    for url in [url.clone(), format!("{url}?quorum=2")] {
        assert_eq!(served(&url), names(["n2"]), "{url}");
    }
}

/// P6.
#[test]
#[ignore = "make test-full"]
fn a_refusal_after_an_attempt_that_may_be_stored_has_an_unknown_outcome() {
    let said = |outcome: &str| json!({"outcome": outcome, "value": [{"outcome": "not_applied"}]});
    let consul = Consul::start();
    // The status for each attempt, in reverse order. 0 makes the node close the connection.
    let script = Arc::new(Mutex::new(Vec::new()));
    for name in ["n1", "n2"] {
        let script = script.clone();
        node(&consul, name, move |_| {
            let status = script.lock().unwrap().pop().unwrap_or(200);
            (status > 0).then(|| (status, said("not_applied")))
        });
    }
    let balancer = Balancer::start("nginx-1.22", &consul);
    let (client, url) = (Client::new(), balancer.url("/v1/key"));
    eventually(SOON, "nginx uses both nodes", || {
        balancer.rotation().len() == 2 && client.get(&url).status == 200
    });
    for (is_write, attempts, outcome) in [
        (true, vec![409], "not_applied"),
        (false, vec![404, 503], "not_applied"),
        (true, vec![200, 503], "not_applied"),
        (true, vec![409, 503], "unknown"),
        (true, vec![507, 0], "unknown"),
        (true, vec![503, 503, 503], "unknown"),
    ] {
        script.lock().unwrap().clone_from(&attempts);
        let answer = if is_write {
            client.try_put(&url, &json!(1), "").unwrap()
        } else {
            client.get(&url)
        };
        let seen = (answer.status, answer.json());
        assert_eq!(seen, (attempts[0], said(outcome)), "{attempts:?}");
    }
}

/// A second attempt could count an addition twice.
#[test]
#[ignore = "make test-full"]
fn a_patch_goes_to_another_node_only_if_none_has_received_it() {
    let consul = Consul::start();
    // The status of every answer to a PATCH, and their number. 0 closes the connection.
    let script = Arc::new(Mutex::new((200, 0)));
    for name in ["n1", "n2"] {
        let script = script.clone();
        node(&consul, name, move |head| {
            let (status, received) = &mut *script.lock().unwrap();
            *received += usize::from(head.starts_with("PATCH"));
            let status = if head.starts_with("GET") {
                200
            } else {
                *status
            };
            (status > 0).then(|| (status, json!({"outcome": "the node's"})))
        });
    }
    register(&consul, "dead", &free_address());
    for nginx in ["nginx-1.22", "nginx-1.31"] {
        let balancer = Balancer::start(nginx, &consul);
        let (client, url) = (Client::new(), balancer.url("/v1/key"));
        eventually(SOON, "nginx has all nodes", || {
            balancer.rotation().len() == 3 && client.get(&url).status == 200
        });
        let answered = [200, 200, 200, 409, 503, 504].map(|status| (status, status, "the node's"));
        // After four of these nginx avoids every node, and takes its second list of them.
        let broken = [(0, 504, "unknown"); 6];
        for (given, status, outcome) in answered.into_iter().chain(broken) {
            *script.lock().unwrap() = (given, 0);
            let answer = client.patch(&url, &json!({"add": 1}));
            let received = script.lock().unwrap().1;
            let seen = (answer.status, &answer.json()["outcome"], received);
            assert_eq!(seen, (status, &json!(outcome), 1), "{nginx}: {given}");
        }
    }
}

/// The results of a second attempt would say nothing of the first, and an addition could count twice.
#[test]
#[ignore = "make test-full"]
fn a_read_of_many_keys_is_repeated_and_a_write_is_not() {
    let consul = Consul::start();
    // The statuses of the next attempts, in reverse order. 0 closes the connection.
    let script = Arc::new(Mutex::new(Vec::new()));
    for name in ["n1", "n2"] {
        let script = script.clone();
        node(&consul, name, move |head| {
            let status = script.lock().unwrap().pop().unwrap_or(200);
            (status > 0).then(|| (status, json!({"asked": head.lines().next()})))
        });
    }
    let balancer = Balancer::start("nginx-1.22", &consul);
    let (client, url) = (Client::new(), balancer.url("/v1/?many="));
    eventually(SOON, "nginx uses both nodes", || {
        balancer.rotation().len() == 2 && client.get(&url).status == 200
    });
    let writes = json!({"writes": [{"method": "PATCH", "key": "n", "add": 1}]});
    for (first, status) in [(200, 200), (503, 503), (0, 504)] {
        *script.lock().unwrap() = vec![200, first];
        let read = client.try_post(&format!("{url}read"), &json!({"keys": ["n"]}));
        assert_eq!(
            read.unwrap().json()["asked"],
            "POST /v1/?many=read HTTP/1.1"
        );
        *script.lock().unwrap() = vec![200, first];
        let written = client.patch(&format!("{url}write"), &writes);
        assert_eq!((written.status, script.lock().unwrap().len()), (status, 1));
        assert_eq!(written.json()["outcome"] == "unknown", first == 0);
    }
}
