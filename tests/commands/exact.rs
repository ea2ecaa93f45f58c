//! P15: a value comes back as it was written, through each route and through an export.

use crate::support::connection::Connection;
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Client, Node};

/// Media types and values. Parsing and printing any of the JSON would change it.
const VALUES: [(&str, &str); 7] = [
    ("application/json", "123456789012345678901234567890"),
    ("application/json", "[1.10,-0,1E2,0.10000000000000000001]"),
    ("application/json", r#"{"b":1,"a":2,"b":3}"#),
    ("application/json", r#""\u00e9\/é\ud83d\ude00""#),
    ("text/plain", "\u{feff} two\r\nlines\0 \n"),
    ("text/plain", "007"),
    ("application/x-custom", ""),
];

/// Values of Redis clients: some look like numbers or JSON, and some are not UTF-8.
const STRINGS: [&[u8]; 6] = [b"007", b"1.10", b"-0", b" {\"a\": 1}\n", b"\xff\0\r\n", b""];

fn has_every_value(node: &Node, redis: &str) {
    let client = Client::new();
    for (n, (media, value)) in VALUES.into_iter().enumerate() {
        let read = client.get(&format!("http://{}/kv/k{n}", node.client));
        assert_eq!((read.header("content-type"), &*read.body), (media, value));
        if media == "application/json" {
            for target in [format!("k{n}"), format!("?prefix=k{n}&values=true")] {
                let body = client.get(&node.url(&target)).body;
                assert!(body.contains(&format!("\"value\":[{value}]")), "{body}");
            }
        }
    }
    let mut redis = RedisConnection::to(redis);
    for (n, value) in STRINGS.into_iter().enumerate() {
        let name = n.to_string();
        assert_eq!(redis.ask(&["GET", &name]).string(), Some(value));
        assert_eq!(redis.ask(&["HGET", "hash", &name]).string(), Some(value));
    }
}

#[test]
fn p15_values_are_exact_at_every_node_and_after_an_export_into_another_cluster() {
    let (cluster, addresses) = start_cluster(3, &[]);
    let first = &cluster.nodes[0];
    for (n, (media, value)) in VALUES.into_iter().enumerate() {
        let (head, lines) = (
            format!("PUT /kv/k{n}"),
            format!("content-type: {media}\r\n"),
        );
        let put = Connection::to(&first.client).call(&head, &lines, value);
        assert_eq!(put.unwrap().status, 200, "{value}");
    }
    let mut redis = RedisConnection::to(&addresses[0]);
    for (n, value) in STRINGS.into_iter().enumerate() {
        let name = n.to_string().into_bytes();
        assert!(!redis.ask(&[b"SET", &name[..], value]).is_error());
        assert!(!redis.ask(&[b"HSET", b"hash", &name[..], value]).is_error());
    }
    for (node, address) in cluster.nodes.iter().zip(&addresses) {
        has_every_value(node, address);
    }

    let (other, addresses) = start_cluster(1, &["--replicas", "1"]);
    let (copy, file) = (&other.nodes[0], other.dir.path().join("export.jsonl"));
    let (code, lines, said) = first.command_line(&["export", "--endpoints", &first.client]);
    assert_eq!(code, 0, "{said}");
    std::fs::write(&file, lines).unwrap();
    let import = [
        "import",
        file.to_str().unwrap(),
        "--endpoints",
        &copy.client,
    ];
    let (code, _, said) = copy.command_line(&import);
    assert_eq!(code, 0, "{said}");
    has_every_value(copy, &addresses[0]);
}
