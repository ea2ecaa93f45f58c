//! Tables of what is accepted and what is refused.

use super::*;

/// Settings as an operator would write them in a file; the file's own rules apply.
fn settings(toml: &str) -> Settings {
    toml::from_str(&format!("name = \"n1\"\ndata-dir = \"d\"\n{toml}")).unwrap()
}

fn refusal(toml: &str) -> String {
    check(settings(toml)).map_or_else(|e| e.to_string(), |c| format!("accepted: {c:?}"))
}

fn expect(n: usize) -> FoundingRule {
    FoundingRule::Expect(NonZeroUsize::new(n).unwrap())
}

#[test]
fn the_defaults_are_one_durable_node_on_loopback() {
    let config = check(settings("")).unwrap();
    assert_eq!(config.listen.client.to_string(), "127.0.0.1:8080");
    assert_eq!(config.listen.admin.to_string(), "127.0.0.1:8081");
    assert_eq!(config.advertise.peer, "127.0.0.1:8082");
    assert_eq!(config.founding, expect(1));
    let (n, r, w) = (config.replicas, config.read_quorum, config.write_quorum);
    assert_eq!((n.get(), r.get(), w.get()), (3, 2, 2));
    assert_eq!(config.durability, super::super::Durability::Always);
    assert_eq!(config.storage, super::super::Storage::Fjall);
    assert_eq!(config.max_in_flight.get(), 1024);
    assert_eq!(config.notices, [trust::DEVELOPMENT_SECRET]);
    assert!(config.trust.operators.is_none() && config.trust.clients.is_none());
}

#[test]
fn clients_beyond_loopback_need_tokens_or_a_word_that_none_are_meant() {
    let dir = tempfile::tempdir().unwrap();
    let [secret, tokens] =
        ["secret", "tokens"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
    std::fs::write(&tokens, "").unwrap();
    let rest = format!("advertise-client = 'n1:80'\ncluster-secret-file = '{secret}'");
    for listener in ["client", "redis"] {
        for (more, is_warned) in [
            (format!("client-tokens-file = '{tokens}'"), false),
            (format!("{listener}-without-tokens = true"), true),
        ] {
            let toml = format!("{listener} = '0.0.0.0:6379'\n{rest}\n{more}");
            let config = check(settings(&toml)).unwrap();
            let redis = (listener == "redis").then_some("n1:6379");
            assert_eq!(config.advertise_redis.as_deref(), redis);
            let warning = format!("--{listener} 0.0.0.0:6379 is reachable");
            assert_eq!(config.notices.concat().contains(&warning), is_warned);
        }
    }
}

/// What cannot work, and how its refusal begins.
const REFUSED: &[(&str, &str)] = &[
    ("weight = 0", "--weight must be at least 1"),
    ("sentinel-name = 'm'", "--sentinel-name requires a listener"),
    ("sentinel-name = 'a b'", "--sentinel-name \"a b\": a name"),
    (
        "redis = \"6379\"",
        "--redis \"6379\": must be an IP address",
    ),
    (
        "redis = \"127.0.0.1:8081\"",
        "--admin and --redis are both 127.0.0.1:8081",
    ),
    (
        "redis = \"0.0.0.0:6379\"",
        "--redis 0.0.0.0:6379 is not a loopback address: set --client-tokens-file",
    ),
    (
        "redis = \"0.0.0.0:6379\"\nredis-without-tokens = true",
        "--redis 0.0.0.0:6379 is not a loopback address, so --cluster-secret-file",
    ),
    ("replicas = 0", "--replicas must be at least 1"),
    ("read-quorum = 0", "--read-quorum must be at least 1"),
    (
        "memory = '255M'",
        "--memory must be at least 256MiB, got 255 MiB; give a size with its unit, such as 512MiB or 2GiB",
    ),
    (
        "memory = 512",
        "--memory must be at least 256MiB, got 512 bytes; give a size with its unit, such as 512MiB or 2GiB",
    ),
    ("workers = 0", "--workers must be at least 1"),
    ("workers = 513", "--workers 513: must be from 1 to 512"),
    ("max-in-flight = 0", "--max-in-flight must be at least 1"),
    (
        "bootstrap-expect = 0",
        "--bootstrap-expect must be at least 1",
    ),
    (
        "read-quorum = 4",
        "--read-quorum 4 is more than --replicas 3",
    ),
    (
        "replicas = 2\nwrite-quorum = 3",
        "--write-quorum 3 is more than --replicas 2",
    ),
    ("zone = \"\"", "--zone \"\": a zone must be"),
    ("zone = \"a b\"", "--zone \"a b\": a zone must be"),
    (
        "client = \"8080\"",
        "--client \"8080\": must be an IP address",
    ),
    (
        "client = \"node:8080\"",
        "--client \"node:8080\": must be an IP address",
    ),
    (
        "client = \"127.0.0.1:0\"",
        "--client \"127.0.0.1:0\": must be an IP address",
    ),
    (
        "advertise-peer = \"node\"",
        "--advertise-peer \"node\": must be a host and a port",
    ),
    (
        "seeds = [\"a:1\", \"b\"]",
        "--seeds \"b\": must be a host and a port",
    ),
    (
        "client = \"127.0.0.1:8081\"",
        "--client and --admin are both 127.0.0.1:8081",
    ),
    (
        "peer = \"127.0.0.1:8080\"",
        "--client and --peer are both 127.0.0.1:8080",
    ),
    (
        "client = \"0.0.0.0:1\"",
        "--client is 0.0.0.0:1, which other machines cannot connect to: set a reachable address \
         with --advertise-client",
    ),
    (
        "peer = \"[::]:1\"",
        "--peer is [::]:1, which other machines cannot connect to: set a reachable address with \
         --advertise-peer",
    ),
    (
        "advertise-peer = \"0.0.0.0:1\"",
        "--advertise-peer is 0.0.0.0:1, which other machines cannot",
    ),
    (
        "client = '10.0.0.1:1'\nredis-without-tokens = true",
        "--client 10.0.0.1:1 is not a loopback address: set --client-tokens-file, or \
         --client-without-tokens",
    ),
    (
        "redis = '10.0.0.1:1'\nclient-without-tokens = true",
        "--redis 10.0.0.1:1 is not a loopback address: set --client-tokens-file, or \
         --redis-without-tokens",
    ),
    (
        "client = '10.0.0.1:1'\nclient-without-tokens = true",
        "--client 10.0.0.1:1 is not a loopback address, so --cluster-secret-file",
    ),
    (
        "peer = \"10.0.0.1:1\"",
        "--peer 10.0.0.1:1 is not a loopback address, so --cluster-secret-file",
    ),
    (
        "advertise-peer = \"n1:1\"",
        "--advertise-peer n1:1 is not a loopback address, so --cluster-secret-file",
    ),
    (
        "advertise-admin = \"n1:1\"",
        "--advertise-admin n1:1 is not a loopback address, so --cluster-secret-file",
    ),
    (
        "admin = \"10.0.0.1:1\"",
        "--admin 10.0.0.1:1 is not a loopback address, so --admin-token",
    ),
    (
        "client-tokens-file = '/dev/null'",
        "--client-tokens-file requires --cluster-secret-file",
    ),
    (
        "admin-token-file = '/dev/null'",
        "--admin-token-file requires --cluster-secret-file",
    ),
    (
        "cluster-secret-file = \"no/such\"",
        "--cluster-secret-file no/such: No such file",
    ),
];

#[test]
fn what_cannot_work_is_refused_with_what_to_change() {
    for (toml, want) in REFUSED {
        let got = refusal(toml);
        assert!(got.starts_with(want), "{toml:?}: {got}");
    }
}

#[test]
fn a_node_has_a_name_and_a_directory_of_its_own_or_the_defaults() {
    let config = check(Settings::default()).unwrap();
    assert_eq!(config.name.as_str(), machine_name());
    assert_eq!(config.data_dir.to_str(), Some("quorate-data"));
    let rows = [
        (settings("").named("a/b"), "--name \"a/b\": a name must be"),
        (settings("").named(""), "--name \"\": a name must be"),
    ];
    for (settings, want) in rows {
        let got = check(settings).unwrap_err().to_string();
        assert!(got.starts_with(want), "{got}");
    }
}

impl Settings {
    fn named(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }
}

#[test]
fn a_node_founds_a_cluster_only_if_it_is_one_of_the_seeds_or_told_to() {
    let own = "127.0.0.1:8082";
    let named = format!("{}:8082", machine_name());
    let rows: [(String, FoundingRule, &[&str]); 10] = [
        // By the machine's name; greeted all the same.
        (format!("seeds = [\"{named}\"]"), expect(1), &[&named]),
        (
            format!("seeds = [\"a:1\", \"{named}\"]"),
            expect(2),
            &["a:1", &named],
        ),
        (String::new(), expect(1), &[]),
        ("seeds = []".into(), expect(1), &[]),
        ("seeds = [\"\", \" \"]".into(), expect(1), &[]),
        (format!("seeds = [\"{own}\"]"), expect(1), &[]),
        (
            format!("seeds = [\"a:1\", \"{own}\", \"b:2\", \"A:1\"]"),
            expect(3),
            &["a:1", "b:2"],
        ),
        (
            "seeds = [\"localhost:8082\", \"a:1\"]".into(),
            expect(2),
            &["a:1"],
        ),
        (
            "seeds = [\"a:1\", \"b:2\"]".into(),
            FoundingRule::JoinOnly,
            &["a:1", "b:2"],
        ),
        (
            "seeds = [\"a:1\"]\nbootstrap-expect = 3".into(),
            expect(3),
            &["a:1"],
        ),
    ];
    for (toml, founding, others) in rows {
        let config = check(settings(&toml)).unwrap();
        assert_eq!(config.founding, founding, "{toml}");
        assert_eq!(config.seeds, others, "{toml}");
    }
}

#[test]
fn one_replica_needs_no_quorum_flags() {
    let config = check(settings("replicas = 1")).unwrap();
    assert_eq!(
        (config.read_quorum.get(), config.write_quorum.get()),
        (1, 1)
    );
}

#[test]
fn secrets_are_trimmed_long_enough_text_and_open_the_other_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let rows: [(&[u8], &str); 9] = [
        (
            b"fedcba9876543210\n#0123456789abcdef",
            "line 2 begins with #, but this file has no comments: remove the line",
        ),
        (b" 0123456789abcdef\n", "accepted: 0123456789abcdef"),
        (
            b"\xEF\xBB\xBF0123456789abcdef\r\n\r\n",
            "accepted: 0123456789abcdef",
        ),
        (
            b"fedcba9876543210\r\n\r\n 0123456789abcdef",
            "accepted: fedcba9876543210 0123456789abcdef",
        ),
        (
            b"fedcba9876543210\n0123456789abcde\n",
            "line 2 has 15 bytes, but must have at least 16",
        ),
        (b"\xFF\xFE0\x001\0", "in UTF-16: save it as UTF-8"),
        (
            b"0123456789abcde\n\n",
            "has 15 bytes, but must have at least 16",
        ),
        (
            b"0123456789 abcdef",
            "line 1 must be printable ASCII without spaces",
        ),
        (
            b"0123456789\xffabcdef",
            "line 1 must be printable ASCII without spaces",
        ),
    ];
    for (content, want) in rows {
        let file = dir.path().join("secret");
        std::fs::write(&file, content).unwrap();
        let open = Settings {
            cluster_secret_file: Some(file),
            ..settings("peer = \"10.0.0.1:8082\"")
        };
        let got = match check(open) {
            Ok(config) => {
                let keys = config.trust.cluster.now();
                let secrets = keys.secrets().iter().map(|secret| secret.expose().to_vec());
                let secrets = secrets.map(|secret| String::from_utf8(secret).unwrap());
                format!("accepted: {}", secrets.collect::<Vec<_>>().join(" "))
            }
            Err(refusal) => refusal.to_string(),
        };
        assert!(got.ends_with(want), "{got}");
    }
}

#[test]
fn a_secret_that_others_can_read_is_noticed_and_never_printed() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    std::fs::write(&file, "not-for-the-log-0123456789-0123456789").unwrap();
    for (mode, noticed) in [(0o600, 0), (0o604, 1), (0o644, 1)] {
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
        let given = Settings {
            cluster_secret_file: Some(file.clone()),
            ..settings("")
        };
        let config = check(given).unwrap();
        assert_eq!(config.notices.len(), noticed, "{mode:o}");
        assert!(!format!("{config:?}").contains("not-for-the-log"));
    }
}

#[test]
fn settings_that_are_valid_but_probably_mistakes_load_with_a_notice() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let secret = format!("cluster-secret-file = \"{}\"", file.path().display());
    let good = "0123456789abcdef".repeat(2);
    let rows = [
        (
            "allowed-hosts = ['a.example,b.example']",
            good.clone(),
            "matches no host",
        ),
        (
            "allowed-hosts = ['*.example']",
            good.clone(),
            "matches no host",
        ),
        (
            "allowed-hosts = ['https://a.example']",
            good.clone(),
            "matches no host",
        ),
        ("advertise-site = 'a:8084'", good.clone(), "has no effect"),
        ("", format!("#{good}"), "has no comments"),
        ("", "0123456789abcdef".to_owned(), "add it as the last line"),
    ];
    for (line, secrets, want) in rows {
        std::fs::write(&file, secrets).unwrap();
        let given: Settings = toml::from_str(&format!("name = 'n1'\n{secret}\n{line}")).unwrap();
        let notices = check(given).unwrap().notices;
        assert!(
            notices.len() == 1 && notices[0].contains(want),
            "{line}: {notices:?}"
        );
    }
}

#[test]
fn unknown_keys_of_a_file_are_refused_with_line_and_column() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("quorate.toml");
    for (text, wants) in [
        (
            "name = \"n1\"\nreplica = 3\n",
            ["line 2, column 1", "unknown field `replica`"],
        ),
        ("name = true\n", ["line 1, column 8", "expected a string"]),
        (
            "durability = \"never\"\n",
            ["line 1, column 14", "unknown variant `never`"],
        ),
        (
            "config = \"x\"\n",
            ["line 1, column 1", "unknown field `config`"],
        ),
        ("name = \n", ["line 1", "--config"]),
    ] {
        std::fs::write(&file, text).unwrap();
        let flags = Settings {
            config: Some(file.clone()),
            ..Settings::default()
        };
        let got = Config::load(flags).unwrap_err().to_string();
        for want in wants {
            assert!(got.contains(want), "{text:?}: {got}");
        }
    }
}

/// As Notepad and others save it.
#[test]
fn a_file_with_a_byte_order_mark_is_read_and_one_in_utf_16_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("quorate.toml");
    std::fs::write(&file, "\u{feff}name = \"n1\"\r\n\r\n").unwrap();
    assert_eq!(Settings::read(&file).unwrap().name.as_deref(), Some("n1"));
    let units = "\u{feff}name = \"n1\"".encode_utf16();
    let bytes: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file, bytes).unwrap();
    let refused = Settings::read(&file).unwrap_err().to_string();
    assert!(
        refused.ends_with("in UTF-16: save it as UTF-8"),
        "{refused}"
    );
}

/// They bound nothing that a node sets aside beforehand.
#[test]
fn the_highest_values_of_other_numbers_are_taken() {
    let all = [
        "workers = 512",
        "memory = '256MiB'",
        "max-in-flight = 4294967295",
        "replicas = 4294967295",
        "write-quorum = 4294967295",
        "weight = 4294967295",
        "bootstrap-expect = 4294967295",
        "tombstone-grace = 4294967295",
        "quarantine = 4294967295",
        "hint-bytes = 9223372036854775807",
    ];
    assert!(check(settings(&all.join("\n"))).is_ok());
}

#[test]
fn flags_win_over_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("quorate.toml");
    std::fs::write(
        &file,
        "name = \"file\"\nzone = \"file\"\ndata-dir = \"d\"\n",
    )
    .unwrap();
    let flags = Settings {
        config: Some(file),
        ..Settings::default().named("flag")
    };
    let config = Config::load(flags).unwrap();
    assert_eq!(
        (config.name.as_str(), config.zone.as_str()),
        ("flag", "file")
    );
}
