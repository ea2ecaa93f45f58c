//! INFO. Keys are those of the whole cluster, and all other figures those of this node.

use std::ffi::CStr;
use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use rustix::system::uname;
use tokio::time::timeout;

use super::keyspace::{list_of, page_of};
use crate::actors::channels::TopicKind::{Channel, Pattern, Shard};
use crate::actors::requests::handle::Readiness;
use crate::clock::monotonic;
use crate::commands::arguments::{DATABASES, Parsed, after_name, is};
use crate::commands::grants::prefix_of;
use crate::commands::reply::{REDIS_VERSION, RespReply};
use crate::dynamo::listing::sweep::{MAX_SWEPT, RingPosition, RingSweep};
use crate::metrics::process::Process;
use crate::resp::database::Database;
use crate::resp::server::{DatabaseLines, RespServer, eviction_settings};
use crate::security::tokens::Grant;
use crate::shard::{ShardCache, ShardRequest};

/// A client waits at most this long for a count, and otherwise gets the last one.
const COUNT_TIME: Duration = Duration::from_millis(500);

/// Up to so many keys of a database are counted exactly. They are the sample of the lifetimes too.
const SAMPLE: usize = 200;

pub(super) async fn info(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let is_asked = |name: &str| after_name(&args).iter().any(|word| is(word, name));
    let is_complete = is_asked("all") || is_asked("everything");
    let is_usual = args.len() == 1 || is_complete || is_asked("default");
    // The keys are counted first, because another section reports whether a count is available.
    let keys = if is_usual || is_asked("keyspace") {
        Some(keyspace(&db).await)
    } else {
        None
    };
    let on_shard = if is_usual || is_asked("memory") {
        caches_on_shard(&db).await.unwrap_or_default()
    } else {
        Vec::new()
    };
    let mut sections = db.server.sections(&db, &on_shard);
    sections.retain(|(title, _)| is_usual || is_asked(title));
    if is_complete || is_asked("commandstats") {
        sections.push(("Commandstats", db.server.command_counts()));
    }
    sections.extend(keys.map(|keys| ("Keyspace", keys)));
    let texts = sections
        .iter()
        .map(|(title, fields)| format!("# {title}\n{fields}"));
    Ok(RespReply::Text(
        texts.collect::<Vec<_>>().join("\n").replace('\n', "\r\n"),
    ))
}

/// The databases of which the client may read every key.
async fn keyspace(db: &Database) -> String {
    let counts = &db.server.key_counts;
    if db.node.readiness() == Readiness::Ready
        && counts.take_turn()
        && let Ok(Ok(lines)) = timeout(
            COUNT_TIME,
            count_keys(Database {
                caller: None,
                ..db.clone()
            }),
        )
        .await
    {
        counts.lock().0 = Some(lines);
    }
    let lines = counts.lock().0.clone().into_iter().flatten();
    lines
        .filter_map(|(number, line)| db.may(Grant::Read, &prefix_of(number)).then_some(line))
        .collect()
}

/// The shard counts its keys exactly. It does not know their mean lifetime, which Redis then shows as 0 too.
async fn count_on_shard(db: &Database) -> Parsed<DatabaseLines> {
    let replies = db.forward(vec![ShardRequest::KeyCounts], false).await?;
    let [RespReply::Encoded(reply)] = &replies[..] else {
        return Err(RespReply::HangUp);
    };
    let counts: Vec<(u64, u64)> = rmp_serde::from_slice(reply).or(Err(RespReply::HangUp))?;
    let used = (0..DATABASES)
        .zip(counts)
        .filter(|(_, (keys, _))| *keys > 0);
    let lines = used.map(|(number, (keys, expires))| {
        let line = format!("db{number}:keys={keys},expires={expires},avg_ttl=0\n");
        (number, line)
    });
    Ok(lines.collect())
}

async fn caches_on_shard(db: &Database) -> Option<Vec<ShardCache>> {
    if db.server.view.load().awaits_shard() || db.server.cache_rules(db.number).is_empty() {
        return None;
    }
    let asked = db.forward(vec![ShardRequest::CacheFigures], false);
    match &timeout(COUNT_TIME, asked).await.ok()?.ok()?[..] {
        [RespReply::Encoded(reply)] => rmp_serde::from_slice(reply).ok(),
        _ => None,
    }
}

async fn count_keys(mut db: Database) -> Parsed<DatabaseLines> {
    if !db.server.view.load().key_table().has_redis_exceptions() {
        return count_on_shard(&db).await;
    }
    let mut list = list_of(&db, Grant::Read, b"*")?;
    (list.within, list.range.delimiter, list.range.base) =
        (vec!["redis/".into()], "/".into(), "redis/".len());
    let (used, mut lines) = (page_of(&db, &list).await?.prefixes, Vec::new());
    for number in (0..DATABASES).filter(|number| used.contains(&prefix_of(*number))) {
        db.number = number;
        let mut list = list_of(&db, Grant::Read, b"*")?;
        (list.limit, list.with_estimate) = (SAMPLE, true);
        let (mut page, now) = (page_of(&db, &list).await?, db.node.time().estimate());
        let keys = page
            .estimate
            .filter(|_| page.next.is_some())
            .unwrap_or(0)
            .max(page.keys.len() as u64);
        if page.next.is_some() {
            // Keys with similar names have similar lifetimes, so a sample in name order would be
            // biased. The sample is taken in ring order instead.
            let sweep = RingSweep {
                from: RingPosition::default(),
                enough: SAMPLE,
            };
            (list.range.sweep, list.limit, list.with_estimate) = (Some(sweep), MAX_SWEPT, false);
            page = page_of(&db, &list).await?;
        }
        let sample = page.keys.len() as u64;
        let ends = page
            .keys
            .iter()
            .filter_map(|listed| *listed.expiries.first()?);
        let (expiring, left) = ends.fold((0, 0), |(count, sum), end| {
            (count + 1, sum + end.saturating_sub(now))
        });
        let (expires, mean) = (keys * expiring / sample.max(1), left / expiring.max(1));
        lines.push((
            number,
            format!("db{number}:keys={keys},expires={expires},avg_ttl={mean}\n"),
        ));
    }
    Ok(lines)
}

/// The operating system's name, release and machine type, as Redis reports them. Without this field,
/// Redisson decodes the events of its caches as if the server ran on Windows.
fn operating_system() -> String {
    let system = uname();
    let parts = [system.sysname(), system.release(), system.machine()];
    parts.map(CStr::to_string_lossy).join(" ")
}

impl RespServer {
    fn sections(&self, db: &Database, on_shard: &[ShardCache]) -> Vec<(&'static str, String)> {
        let uptime = monotonic().duration_since(self.started).as_secs();
        let server = format!(
            "redis_version:{REDIS_VERSION}\nquorate_version:{}\nredis_mode:standalone\nos:{}\narch_bits:{}\n\
             process_id:{}\ntcp_port:{}\nuptime_in_seconds:{uptime}\nuptime_in_days:{}\n",
            env!("CARGO_PKG_VERSION"),
            operating_system(),
            usize::BITS,
            std::process::id(),
            self.address.port(),
            uptime / 86_400,
        );
        let (open, most) = (self.counts.open(), self.connections.count().1);
        let blocked = self.counts.blocked.load(Relaxed);
        let [tracking, ..] = self.tracker.counts();
        let clients = format!(
            "connected_clients:{open}\nmaxclients:{most}\nblocked_clients:{blocked}\ntracking_clients:{tracking}\n"
        );
        // Some clients hold their commands back until this is 0.
        let loading = u8::from(*self.readiness.borrow() == Readiness::New);
        vec![
            ("Server", server),
            ("Clients", clients),
            ("Memory", self.memory(db, on_shard)),
            ("Persistence", format!("loading:{loading}\n")),
            ("Stats", self.stats(db)),
            (
                "Replication",
                "role:master\nconnected_slaves:0\n".to_owned(),
            ),
            ("Cluster", "cluster_enabled:0\n".to_owned()),
        ]
    }

    /// The memory section. If the database has cache rules, `used_memory` is the size of the cached
    /// data instead of the resident memory, because monitoring tools compare it with `maxmemory`.
    fn memory(&self, db: &Database, on_shard: &[ShardCache]) -> String {
        let (rules, resident) = (self.cache_rules(db.number), Process::resident());
        let is_own = |it: &&ShardCache| rules.iter().any(|rule| rule.prefix == it.prefix);
        let on_shard = on_shard.iter().filter(is_own).map(|it| it.bytes);
        let cached = on_shard.sum();
        let used = if rules.is_empty() {
            resident
        } else {
            Some(cached)
        };
        let used = used.map(|bytes| {
            let (whole, hundredths) = (bytes >> 20, ((bytes * 100) >> 20) % 100);
            format!("used_memory:{bytes}\nused_memory_human:{whole}.{hundredths:02}M\n")
        });
        let resident = resident.map(|bytes| format!("used_memory_rss:{bytes}\n"));
        let (maxmemory, policy) = eviction_settings(&rules);
        let limits = format!("maxmemory:{maxmemory}\nmaxmemory_policy:{policy}\n");
        [used, resident, Some(limits)]
            .into_iter()
            .flatten()
            .collect()
    }

    fn stats(&self, db: &Database) -> String {
        let connections = self.counts.connections();
        let commands: u64 = self.counts.commands().map(|(_, count)| count).sum();
        let (counts, caches) = (&self.counts, db.node.caches());
        let [received, sent, expired] =
            [&counts.received, &counts.sent, &caches.expired].map(|it| it.load(Relaxed));
        let [hits, misses] = self.in_flight.counts().hits_and_misses();
        let shard = db.node.shard_counts();
        let [expired, evicted] = [expired + shard.expired, shard.evicted];
        let [hits, misses] = [hits + shard.hits, misses + shard.misses];
        let [channels, patterns, shards] =
            [Channel, Pattern, Shard].map(|kind| self.channels.own_topics(kind));
        let [_, keys, prefixes] = self.tracker.counts();
        let is_counted = u8::from(self.key_counts.lock().0.is_some());
        format!(
            "total_connections_received:{connections}\ntotal_commands_processed:{commands}\n\
             total_net_input_bytes:{received}\ntotal_net_output_bytes:{sent}\n\
             expired_keys:{expired}\nevicted_keys:{evicted}\nkeyspace_hits:{hits}\nkeyspace_misses:{misses}\n\
             pubsub_channels:{channels}\npubsub_patterns:{patterns}\npubsubshard_channels:{shards}\n\
             tracking_total_keys:{keys}\ntracking_total_prefixes:{prefixes}\nquorate_keys_counted:{is_counted}\n"
        )
    }

    /// Times are not measured by command, but parsers expect their fields.
    fn command_counts(&self) -> String {
        let counts: Vec<_> = self.counts.commands().collect();
        let mut text = String::new();
        for own in counts.chunk_by(|(a, _), (b, _)| a[0] == b[0]) {
            let calls: u64 = own.iter().map(|(_, count)| count).sum();
            if let Some(([name, outcome], count)) = own.last().filter(|_| calls > 0) {
                let failed = if *outcome == "error" { *count } else { 0 };
                let _never_fails = writeln!(
                    text,
                    "cmdstat_{name}:calls={calls},usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls={failed}"
                );
            }
        }
        text
    }
}
