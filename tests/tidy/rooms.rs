//! Checks the imports between the rooms (top-level modules) of one crate against the architecture's
//! table. Between crates, the compiler does that.

use super::source::Source;

/// A room, the rooms it may import, and the crates it may not.
struct Room {
    name: &'static str,
    may: &'static [&'static str],
    never: &'static [&'static str],
}

const ASYNC: [&str; 7] = [
    "actix",
    "actix_http",
    "actix_rt",
    "actix_server",
    "actix_service",
    "actix_web",
    "awc",
];

const ROOMS: &[Room] = &[
    Room {
        name: "dynamo",
        may: &["text"],
        never: &[],
    },
    Room {
        name: "wire",
        may: &["dynamo", "limits", "text"],
        never: &[],
    },
    Room {
        name: "executor",
        may: &["dynamo", "wire", "limits", "text"],
        never: &[],
    },
    Room {
        name: "decision",
        may: &["dynamo", "wire", "executor", "limits"],
        never: &[],
    },
    Room {
        name: "verdict",
        may: &["dynamo", "wire", "text"],
        never: &[],
    },
    Room {
        name: "connections",
        may: &["security", "limits", "socket"],
        never: &ASYNC,
    },
    Room {
        name: "discovery",
        may: &[
            "dynamo", "config", "limits", "clock", "metrics", "names", "security", "threads",
        ],
        never: &["actix_web"],
    },
    Room {
        name: "actors",
        may: &[
            "shard",
            "commands",
            "decision",
            "dynamo",
            "storage",
            "wire",
            "discovery",
            "limits",
            "clock",
            "logging",
            "metrics",
            "names",
            "security",
            "executor",
            "crash_point",
            "platform",
            "socket",
            "threads",
            "text",
            "verdict",
        ],
        never: &["actix_web"],
    },
    Room {
        name: "http",
        may: &[
            "dynamo",
            "wire",
            "actors",
            "limits",
            "clock",
            "logging",
            "metrics",
            "security",
            "text",
            "connections",
            "listeners",
            "verdict",
        ],
        never: &[],
    },
    Room {
        name: "resp",
        may: &[
            "shard",
            "text",
            "commands",
            "dynamo",
            "wire",
            "executor",
            "actors",
            "limits",
            "clock",
            "metrics",
            "security",
            "connections",
            "listeners",
            "socket",
            "threads",
        ],
        never: &["actix_http", "actix_web", "awc"],
    },
    Room {
        name: "config",
        may: &["dynamo", "limits", "security", "storage", "text"],
        never: &ASYNC,
    },
    Room {
        name: "logging",
        may: &["config", "clock", "dynamo", "limits", "text", "verdict"],
        never: &ASYNC,
    },
    Room {
        name: "metrics",
        may: &["dynamo", "platform"],
        never: &ASYNC,
    },
];

/// The rooms of `actors`, each of which imports only those before it.
const ACTOR_ROOMS: [&str; 12] = [
    "view",
    "store",
    "peers",
    "shard",
    "requests",
    "ring",
    "sites",
    "replication",
    "watch",
    "moves",
    "channels",
    "handles",
];

/// The only crates that the pure core may use. The file of each type of value has its JSON form.
const DYNAMO_CRATES: [&str; 7] = [
    "bytes",
    "fnv",
    "foldhash",
    "itoa",
    "serde",
    "serde_json",
    "thiserror",
];

/// Names that would give the pure core access to a clock, files, threads or randomness.
const IMPURE: [&str; 8] = [
    "std::fs",
    "std::net",
    "std::io",
    "std::env",
    "std::process",
    "std::thread",
    "Instant::now",
    "SystemTime",
];

/// Actors whose structs `http` may not name. It sends messages to recipients instead.
const KEEPERS: [&str; 5] = [
    "StoreKeeper",
    "RingKeeper",
    "RequestCoordinator",
    "KeyRead",
    "KeyWrite",
];

/// The ways to start or block a thread that a simulation could not replace.
const PAST_THE_SEAM: [&str; 8] = [
    "Arbiter::new",
    "web::block",
    "thread::Builder",
    "thread::spawn",
    "thread::park",
    "blocking_send",
    "blocking_recv",
    "block_on",
];

/// The imports that violate the table.
pub(crate) fn imports(source: &Source, dependencies: &[String]) -> Vec<String> {
    let Some(room) = ROOMS.iter().find(|r| source.room() == Some(r.name)) else {
        return Vec::new();
    };
    let code = source.shipped();
    let mut out = Vec::new();
    for other in after(code, "crate::") {
        if other != room.name && !room.may.contains(&other) {
            out.push(format!(
                "{}: {} may not know {other}",
                source.path, room.name
            ));
        }
    }
    out.extend(actor_rooms(source));
    let climbs = source.path == format!("src/{}/mod.rs", room.name)
        || source.path == format!("src/{}.rs", room.name);
    if climbs && code.contains("super::") {
        out.push(format!("{}: leaves its room by super::", source.path));
    }
    for name in dependencies
        .iter()
        .filter(|name| uses(code, &format!("{name}::")))
    {
        let pure = room.name == "dynamo" && !DYNAMO_CRATES.contains(&name.as_str());
        // The root package names the other crates by their rooms, so that the table applies.
        if pure || name.starts_with("quorate_") || room.never.contains(&name.as_str()) {
            out.push(format!("{}: {} may not use {name}", source.path, room.name));
        }
    }
    if ["dynamo", "executor", "decision", "verdict"].contains(&room.name) {
        let impure = IMPURE.iter().filter(|what| uses(code, what));
        out.extend(impure.map(|what| format!("{}: {} may not use {what}", source.path, room.name)));
    }
    out
}

/// The imports by a room of `actors` from a later room in the table.
fn actor_rooms(source: &Source) -> Vec<String> {
    let place = |name: &str| ACTOR_ROOMS.iter().position(|room| *room == name);
    let below = source.path.strip_prefix("src/actors/").unwrap_or("mod.rs");
    let own = below.split('/').next().unwrap_or_default();
    if own == "mod.rs" {
        return Vec::new();
    }
    let Some(at) = place(own) else {
        return vec![format!("{}: {own} is no room of actors", source.path)];
    };
    let others = after(source.shipped(), "crate::actors::");
    let wrong = others
        .into_iter()
        .filter(|other| place(other).is_none_or(|o| o > at));
    wrong
        .map(|other| format!("{}: {own} may not know {other}", source.path))
        .collect()
}

/// Checks which modules write to disk, replace the ring, start threads or name an actor's struct.
pub(crate) fn owners(source: &Source) -> Vec<String> {
    let (path, code) = (source.path.as_str(), source.shipped());
    let mut out = Vec::new();
    let room = source.room().unwrap_or("");
    // The rows of a shard have a writer of their own.
    let keeps_store =
        path.starts_with("src/actors/store/store_keeper") || path == "src/actors/shard/saver.rs";
    // No node can open a store while it is being restored.
    let restores = path.starts_with("src/cli/restore/");
    if path.starts_with("src/") && !keeps_store && !restores && code.contains(".commit(") {
        out.push(format!("{path}: only the store keeper commits"));
    }
    let stores = code.contains(".store(") || code.contains(".rcu(") || code.contains(".swap(");
    let ring = code.contains("ArcSwap<View>") || code.contains("ArcSwap<Ring>");
    if !room.is_empty() && stores && ring && !code.contains("struct RingPublisher") {
        out.push(format!("{path}: only RingPublisher replaces the ring"));
    }
    if ["actors", "connections", "http", "node", "resp"].contains(&room) {
        let of_tokio = after(code, "task::")
            .into_iter()
            .filter(|it| *it == "spawn_blocking");
        let used = PAST_THE_SEAM
            .into_iter()
            .filter(|what| code.contains(what))
            .chain(of_tokio);
        out.extend(
            used.map(|what| format!("{path}: a simulation cannot run {what}; use src/threads.rs")),
        );
    }
    if room == "http" {
        let known = KEEPERS.iter().filter(|name| uses(code, name));
        out.extend(known.map(|name| format!("{path}: http may not know {name}")));
    }
    out
}

/// The word after each occurrence of a prefix. Expands `{a, b}`.
fn after<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut out = Vec::new();
    for (at, _) in code.match_indices(prefix) {
        let rest = &code[at + prefix.len()..];
        match rest.strip_prefix('{') {
            Some(list) => {
                let list = list.split('}').next().unwrap_or_default();
                out.extend(list.split(',').map(word).filter(|w| !w.is_empty()));
            }
            None => out.push(word(rest)),
        }
    }
    out
}

fn word(text: &str) -> &str {
    let text = text.trim_start();
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    &text[..end.unwrap_or(text.len())]
}

/// Whether the code contains the path, other than as the end of a longer name or path.
fn uses(code: &str, path: &str) -> bool {
    let mut found = code.match_indices(path);
    found.any(|(at, _)| {
        let before = code[..at].chars().next_back();
        !before.is_some_and(|c| c.is_alphanumeric() || matches!(c, '_' | ':'))
    })
}

/// The names of the dependencies, as spelled in code.
pub(crate) fn dependencies(manifest: &str) -> Vec<String> {
    let section = manifest.split("\n[dependencies]\n").nth(1).unwrap_or("");
    let section = section.split("\n[").next().unwrap_or("");
    let names = section
        .lines()
        .filter_map(|line| line.split_once([' ', '.']));
    let names = names.filter(|(name, _)| *name != "#");
    names.map(|(name, _)| name.replace('-', "_")).collect()
}

#[test]
fn an_import_against_the_table_is_found() {
    let crates = [
        "actix",
        "bytes",
        "quorate_storage",
        "serde",
        "slog",
        "tokio",
    ]
    .map(str::to_owned);
    let rows = [
        (
            "crates/core/src/dynamo/a.rs",
            "use crate::dynamo::key::Key;\nuse bytes::Bytes;",
            0,
        ),
        ("crates/core/src/dynamo/a.rs", "use crate::wire::x;", 1),
        ("crates/core/src/dynamo/a.rs", "use serde::Serialize;", 0),
        ("crates/core/src/dynamo/a.rs", "use slog::info;", 1),
        (
            "crates/core/src/dynamo/a.rs",
            "fn f() { std::fs::read(p) }",
            1,
        ),
        (
            "crates/core/src/dynamo/a.rs",
            "use std::time::Instant;\nfn f() { Instant::now(); }",
            1,
        ),
        (
            "crates/core/src/dynamo/a.rs",
            "// crate::wire::x\nfn f() { g(\"crate::actors\") }",
            0,
        ),
        (
            "crates/core/src/dynamo/a.rs",
            "#[cfg(test)]\nmod tests { use crate::wire::x; }",
            0,
        ),
        (
            "src/metrics/a.rs",
            "use crate::{dynamo::key, actors::x, http};",
            2,
        ),
        (
            "src/metrics/a.rs",
            "fn f(x: crate::actors::X, y: actix::Y) {}",
            2,
        ),
        ("src/metrics/mod.rs", "use super::actors;", 1),
        ("src/metrics/a.rs", "use super::page;", 0),
        ("src/http/a.rs", "use quorate_storage::Engine;", 1),
        ("src/actors/peers/a.rs", "use crate::http::Dto;", 1),
        ("src/actors/peers/a.rs", "use crate::actors::view::x;", 0),
        ("src/actors/peers/a.rs", "use crate::actors::ring::x;", 1),
        ("src/actors/other/a.rs", "", 1),
        ("src/http/a.rs", "use crate::storage::Engine;", 1),
        (
            "src/http/a.rs",
            "use crate::actors::requests::request::Read;",
            0,
        ),
        ("src/node.rs", "use crate::{actors, http, storage};", 0),
        ("src/config/a.rs", "use crate::actors::X;", 1),
    ];
    for (path, text, want) in rows {
        let got = imports(&Source::new(path, text), &crates);
        assert_eq!(got.len(), want, "{path} {text:?}: {got:?}");
    }
}

#[test]
fn a_second_owner_is_found() {
    let swap = "use arc_swap::ArcSwap;\nfn f(r: &ArcSwap<Ring>) { r.store(x) }";
    let rows = [
        (
            "src/actors/handoff.rs",
            "fn f() { self.engine.commit(x) }",
            1,
        ),
        (
            "src/actors/store/store_keeper.rs",
            "fn f() { self.engine.commit(x) }",
            0,
        ),
        (
            "crates/storage/src/memory.rs",
            "fn f() { batch.commit() }",
            0,
        ),
        ("src/actors/peer.rs", swap, 1),
        (
            "src/actors/ring.rs",
            &format!("pub struct RingPublisher;\n{swap}"),
            0,
        ),
        (
            "src/actors/peer.rs",
            "fn f(n: &AtomicU64) { n.store(1, Relaxed) }",
            0,
        ),
        ("src/http/a.rs", "fn f(a: Addr<StoreKeeper>) {}", 1),
        ("src/actors/a.rs", "fn f(a: Addr<StoreKeeper>) {}", 0),
        ("src/resp/a.rs", "use tokio::task::{A, spawn_blocking};", 1),
        ("src/cli/a.rs", "use tokio::task::spawn_blocking;", 0),
    ];
    for (path, text, want) in rows {
        let got = owners(&Source::new(path, text));
        assert_eq!(got.len(), want, "{path} {text:?}: {got:?}");
    }
}

#[test]
fn dependencies_are_read_from_the_manifest() {
    let manifest = "[package]\nname = \"x\"\n\n[dependencies]\nactix-web = \"4\"\n# a b\nfnv.workspace = true\n\n[x]\na = 1\n";
    assert_eq!(dependencies(manifest), ["actix_web", "fnv"]);
}
