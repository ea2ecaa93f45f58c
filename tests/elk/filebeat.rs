//! Checks Filebeat's settings against its documented defaults, the other files and real log lines.
//! Filebeat itself does not run.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use quorate::actors::handles::heartbeat::BEAT;
use serde_json::{Value, json};

use super::files::{keys, mounts, read, yaml};
use super::panels::Panel;
use crate::support::lines::Line;
use crate::support::tools::this_build;
use crate::support::{Cluster, eventually};

/// The Filebeat keys that are documented for 8.19 and 9. Filebeat would silently ignore a misspelt
/// key.
const FILEBEAT: [&str; 30] = [
    "filebeat.inputs.type",
    "filebeat.inputs.id",
    "filebeat.inputs.paths",
    "filebeat.inputs.file_identity.fingerprint",
    "filebeat.inputs.prospector.scanner.fingerprint.enabled",
    "filebeat.inputs.prospector.scanner.fingerprint.length",
    "filebeat.inputs.prospector.scanner.exclude_files",
    "filebeat.inputs.prospector.scanner.check_interval",
    "filebeat.inputs.backoff.init",
    "filebeat.inputs.backoff.max",
    "filebeat.inputs.parsers.ndjson.target",
    "filebeat.inputs.parsers.ndjson.overwrite_keys",
    "filebeat.inputs.parsers.ndjson.expand_keys",
    "filebeat.inputs.parsers.ndjson.add_error_key",
    "filebeat.inputs.parsers.ndjson.ignore_decoding_error",
    "filebeat.inputs.parsers.container.stream",
    "filebeat.inputs.parsers.container.format",
    "filebeat.inputs.processors.drop_event.when.not.or.equals.service.name",
    "filebeat.inputs.processors.drop_event.when.not.or.regexp.message",
    "processors.fingerprint.fields",
    "processors.fingerprint.ignore_missing",
    "processors.fingerprint.target_field",
    "queue.mem.flush.timeout",
    "output.logstash.hosts",
    "output.logstash.loadbalance",
    "output.logstash.ttl",
    "output.logstash.pipelining",
    "http.enabled",
    "http.host",
    "logging.level",
];

#[test]
#[ignore = "make test-full"]
fn filebeat_knows_every_key_and_reads_what_compose_mounts() {
    let (filebeat, shipper) = (yaml(&read("filebeat.yml")), yaml(&read("shipper.yaml")));
    let mut used = BTreeSet::new();
    keys(&filebeat, "", &mut used);
    let unknown = used.iter().filter(|key| !FILEBEAT.contains(&key.as_str()));
    assert_eq!(unknown.collect::<Vec<_>>(), Vec::<&String>::new());
    let inputs = filebeat["filebeat.inputs"].as_array().expect("inputs");
    let ids: BTreeSet<_> = inputs.iter().map(|input| input["id"].as_str()).collect();
    assert!(ids.len() == inputs.len() && !ids.contains(&None), "{ids:?}");
    let mounts = mounts(&shipper["services"]["filebeat"]);
    for input in inputs {
        assert_eq!(input["type"], "filestream");
        let last = input["parsers"].as_array().and_then(|all| all.last());
        assert!(
            last.is_some_and(|parser| parser["ndjson"].is_object()),
            "{input}"
        );
        for path in input["paths"].as_array().expect("paths") {
            let path = path.as_str().expect("a path");
            let there = mounts
                .keys()
                .any(|mount| path.starts_with(&format!("{mount}/")));
            assert!(there, "{path} is not among {mounts:?}");
        }
    }
    assert_eq!(mounts["/usr/share/filebeat/filebeat.yml"], "./filebeat.yml");
    assert_eq!(mounts["/usr/share/filebeat/data"], "filebeat");
}

/// A node that cannot start reports this in plain text, before or outside its log. Other
/// containers' lines are dropped.
#[test]
#[ignore = "make test-full"]
fn filebeat_takes_what_a_node_that_cannot_start_says() {
    let filebeat = yaml(&read("filebeat.yml"));
    let drops = &filebeat["filebeat.inputs"][1]["processors"][0]["drop_event"];
    let kept = &drops["when"]["not"]["or"];
    assert_eq!(kept[0]["equals"]["service.name"], "quorate");
    let begins = kept[1]["regexp"]["message"].as_str().expect("a pattern");
    let words = begins
        .strip_prefix("^(")
        .and_then(|rest| rest.strip_suffix(')'));
    let words: Vec<&str> = words.expect("a choice of words").split('|').collect();
    let is_kept = |line: &str| words.iter().any(|word| line.starts_with(word));
    for flags in [
        &["--replicas", "none"][..],
        &["--data-dir", "/proc/no/such/place"],
        &["--config", "/no/such/file"],
    ] {
        let mut node = Command::new(this_build());
        let output = node.arg("server").args(flags).output().expect("a node");
        assert!(!output.status.success(), "{flags:?}");
        let said = String::from_utf8(output.stderr).expect("a text");
        let first = said.lines().next().unwrap_or_default();
        assert!(is_kept(first), "{flags:?}: {said}");
    }
    for other in [
        "2026-01-01T00:00:00Z [INFO]  agent: Consul agent running!",
        "172.28.80.1 - - [01/Jan/2026] \"GET /v1/quorate HTTP/1.1\" 200",
    ] {
        assert!(!is_kept(other), "{other}");
    }
}

fn inputs(filebeat: &Value) -> &[Value] {
    filebeat["filebeat.inputs"].as_array().expect("inputs")
}

#[test]
#[ignore = "make test-full"]
fn filebeat_logs_no_error_for_plain_text() {
    for input in inputs(&yaml(&read("filebeat.yml"))) {
        let last = input["parsers"].as_array().and_then(|all| all.last());
        let parser = &last.expect("a parser")["ndjson"];
        assert_eq!(parser["ignore_decoding_error"], true, "{input}");
        // Logstash recognises plain text by this key.
        assert_eq!(parser["add_error_key"], true, "{input}");
    }
}

/// Filebeat 8.19 identifies files by inode unless both settings are present. It skips a file that
/// begins like another one, and nodes may log their first lines in the same millisecond.
#[test]
#[ignore = "make test-full"]
fn a_rotated_file_and_its_lines_keep_their_identity() {
    let filebeat = yaml(&read("filebeat.yml"));
    let id = &filebeat["processors"][0]["fingerprint"];
    let unchanged = json!(["@timestamp", "service.node.name", "log.offset"]);
    assert_eq!(id["fields"], unchanged);
    assert_eq!(id["ignore_missing"], true, "plain text has no node name");
    let mut cluster = Cluster::prepare(1, &[]);
    let node = &mut cluster.nodes[0];
    node.spawn();
    let shortest = |action: &str| {
        let is_wanted = |it: &&str| Line::parse(it).is_ok_and(|it| it.is("event.action", action));
        let text = node.log_text();
        text.lines().filter(is_wanted).map(str::len).min()
    };
    eventually(Duration::from_mins(1), "the node logs its keys", || {
        shortest("keys-stored").is_some()
    });
    let in_two_beats = ["heartbeat", "heartbeat", "keys-stored"].map(shortest);
    let in_two_beats: usize = in_two_beats.into_iter().flatten().sum();
    let as_docker_stores = json!({"log": node.log_text().lines().next()}).to_string();
    for input in inputs(&filebeat) {
        assert!(input.get("file_identity.fingerprint").is_some(), "{input}");
        let fingerprint = &input["prospector.scanner"]["fingerprint"];
        assert_eq!(fingerprint["enabled"], true, "{input}");
        let length = fingerprint["length"].as_u64().expect("a length");
        let length = usize::try_from(length).expect("a length");
        assert!(as_docker_stores.len() <= length, "{as_docker_stores}");
        assert!(length <= in_two_beats, "{in_two_beats} bytes in two beats");
        let path = input["paths"][0].as_str().expect("a path");
        assert!(path.ends_with(".log*"), "{path} misses rotated files");
    }
}

/// A duration such as `5s`. The default of each of Filebeat's delays is 10 s.
fn seconds(setting: &Value) -> u64 {
    let number = setting.as_str().unwrap_or("10s").strip_suffix('s');
    number.and_then(|it| it.parse().ok()).expect("seconds")
}

/// A heartbeat must arrive within half of the time window of the panel that counts active nodes. The
/// other half is a margin for a busy pipeline and for clock differences.
#[test]
#[ignore = "make test-full"]
fn a_heartbeat_arrives_long_before_its_node_would_count_as_inactive() {
    /// Elasticsearch's default `refresh_interval`.
    const REFRESH: u64 = 1;
    let panel = Panel::titled("Count of active nodes");
    let window = &panel.columns["active"]["reducedTimeRange"];
    assert_eq!(panel.columns["members"]["reducedTimeRange"], *window);
    let window = seconds(window);
    assert!(read("../smoke.sh").contains(&format!("\"now-{window}s\"")));
    let filebeat = yaml(&read("filebeat.yml"));
    for input in inputs(&filebeat) {
        let delays = [
            &input["prospector.scanner"]["check_interval"],
            &input["backoff"]["max"],
            &filebeat["queue.mem.flush.timeout"],
        ];
        // After a rotation, the new file needs two heartbeats to be long enough for its fingerprint.
        let oldest = 2 * BEAT.as_secs() + delays.map(seconds).iter().sum::<u64>() + REFRESH;
        assert!(2 * oldest <= window, "{oldest} s of {window} s: {input}");
    }
}
