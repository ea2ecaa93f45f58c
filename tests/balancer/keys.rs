//! A key may be a secret, such as a session id, so the balancer logs none.

use serde_json::Value;

use super::SOON;
use super::edges::register;
use crate::support::balancer::Balancer;
use crate::support::connection::Connection;
use crate::support::consul::Consul;
use crate::support::{eventually, free_address};

/// Sends requests that fail in different ways, and returns the log. The only node is dead.
fn log_of_failures(balancer: &Balancer) -> String {
    eventually(SOON, "the node is in rotation", || {
        !balancer.rotation().is_empty()
    });
    let referrer = "referer: http://localhost/hidden\r\n";
    let large = "x".repeat(2 << 20);
    let requests = [
        ("GET /v1/session:hidden", ""),
        ("GET /v1/?prefix=hidden", ""),
        ("DELETE /kv/a/hidden?clock=hidden", ""),
        ("GET /hidden", ""),
        ("GET /v1/%hidden", ""),
        ("PUT /kv/hidden", large.as_str()),
    ];
    for (head, body) in requests {
        // nginx may close the connection while the large body is still sent.
        let answer = Connection::to(&balancer.address).call(head, referrer, body);
        assert!(answer.is_ok() || !body.is_empty(), "{head}: {answer:?}");
    }
    eventually(SOON, "the last request is logged", || {
        balancer.log_text().contains("status_code\":413")
    });
    balancer.log_text()
}

#[test]
#[ignore = "make test-full"]
fn neither_the_access_log_nor_the_error_log_has_a_key_unless_it_is_asked_for() {
    let consul = Consul::start();
    register(&consul, "dead", &free_address());
    for nginx in ["nginx-1.22", "nginx-1.31"] {
        let log = log_of_failures(&Balancer::start(nginx, &consul));
        assert!(!log.contains("hidden"), "{nginx}: {log}");
        let mut lines = log.lines().flat_map(serde_json::from_str::<Value>);
        assert!(lines.any(|line| line["url.path"] == "/kv/"), "{log}");
    }
    let log = log_of_failures(&Balancer::start_logging_keys("nginx-1.31", &consul));
    assert!(
        log.contains("\"url.original\":\"/v1/session:hidden\""),
        "{log}"
    );
    assert!(
        log.contains("client intended to send too large body"),
        "{log}"
    );
}
