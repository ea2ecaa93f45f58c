//! Clients of strong hashes, sets, sorted sets and lists with hundreds of entries.
//!
//! Several clients share one key of each type. Each changes only its own entries, so it knows which of them the key must
//! have. One more client fills a key of its own and deletes it, again and again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::client::redis::RedisValue;
use tokio::time::sleep;

use super::{FurtherWorkload, Stage, ask, ask_redis};

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "collections",
    prefixes: &["redis/0/collection-"],
    run: |stage| Box::pin(run(stage)),
};

/// The clients of each shared key, and the number of entries that each of them keeps at least.
const CLIENTS: usize = 2;
const LEAST_ENTRIES: usize = 120;

/// The commands for one type. `K` stands for the key, `E` for an entry, and `N` for a number.
struct EntryCommands {
    name: &'static str,
    /// The start of the command that adds entries, and the words for each.
    add: [&'static str; 2],
    remove: &'static str,
    /// Its reply is null if the entry is absent, except that of a set.
    find: &'static str,
    count: &'static str,
}

const TYPES: [EntryCommands; 4] = [
    EntryCommands {
        name: "hash",
        add: ["HSET K", "E N"],
        remove: "HDEL K E",
        find: "HGET K E",
        count: "HLEN K",
    },
    EntryCommands {
        name: "set",
        add: ["SADD K", "E"],
        remove: "SREM K E",
        find: "SISMEMBER K E",
        count: "SCARD K",
    },
    EntryCommands {
        name: "scores",
        add: ["ZADD K", "N E"],
        remove: "ZREM K E",
        find: "ZRANK K E",
        count: "ZCARD K",
    },
    EntryCommands {
        name: "list",
        add: ["RPUSH K", "E"],
        remove: "LREM K 1 E",
        find: "LPOS K E",
        count: "LLEN K",
    },
];

/// One client of a key.
struct EntryClient<'a> {
    stage: &'a Stage,
    commands: &'a EntryCommands,
    key: String,
    number: usize,
    made: usize,
    /// Whether each entry is present. It lacks those whose last write had no answer.
    known: BTreeMap<String, bool>,
    wrong: Vec<String>,
}

impl<'a> EntryClient<'a> {
    fn new(stage: &'a Stage, commands: &'a EntryCommands, key: &str, number: usize) -> Self {
        let (key, known, wrong) = (format!("collection-{key}"), BTreeMap::new(), Vec::new());
        Self {
            stage,
            commands,
            key,
            number,
            made: 0,
            known,
            wrong,
        }
    }

    fn filled(&self, pattern: &str, entry: &str) -> String {
        let word = |word| match word {
            "K" => self.key.clone(),
            "E" => entry.to_owned(),
            "N" => fastrand::u16(1..500).to_string(),
            other => str::to_owned(other),
        };
        pattern.split(' ').map(word).collect::<Vec<_>>().join(" ")
    }

    async fn call(&mut self, command: &str) -> Option<RedisValue> {
        let pause = 40 * self.stage.conditions.pause_factor;
        sleep(Duration::from_millis(fastrand::u32(..=pause).into())).await;
        let reply = ask_redis(&self.stage.any_endpoint(), &[command])
            .await?
            .pop()?;
        let RedisValue::Error(why) = &reply else {
            return Some(reply);
        };
        if self.stage.conditions.is_planned {
            self.wrong.push(format!("{command:.60} fails: {why}"));
        }
        None
    }

    /// Returns whether the write was acknowledged.
    async fn add(&mut self, count: usize) -> bool {
        let entries: Vec<_> = (self.made..self.made + count)
            .map(|it| format!("entry{}x{it:06}", self.number))
            .collect();
        self.made += count;
        let words = entries
            .iter()
            .map(|it| self.filled(self.commands.add[1], it));
        let command = words.fold(self.filled(self.commands.add[0], ""), |all, it| {
            all + " " + &it
        });
        let is_added = self.call(&command).await.is_some();
        self.known.extend(
            entries
                .into_iter()
                .filter(|_| is_added)
                .map(|it| (it, true)),
        );
        is_added
    }

    /// Asks for an entry or removes it, and compares the reply with what is known of it.
    async fn check(&mut self, removes: bool) {
        let Some((entry, was_present)) =
            fastrand::choice(&self.known).map(|(it, is)| (it.clone(), *is))
        else {
            return;
        };
        let command = self.filled(
            if removes {
                self.commands.remove
            } else {
                self.commands.find
            },
            &entry,
        );
        let reply = self.call(&command).await;
        let absent = if removes || self.commands.name == "set" {
            RedisValue::Integer(0)
        } else {
            RedisValue::Null
        };
        // A write that is repeated after an election has its first reply, so this also holds for removals.
        if reply
            .as_ref()
            .is_some_and(|it| (*it == absent) == was_present)
        {
            self.wrong.push(format!("{command} gives {reply:?}"));
        }
        if removes {
            self.known.remove(&entry);
            self.known.extend(reply.map(|_| (entry, false)));
        }
    }

    fn present(&self) -> impl Iterator<Item = &String> {
        self.known.iter().filter(|(_, is)| **is).map(|(it, _)| it)
    }

    async fn share(mut self) -> Self {
        while !self.stage.is_over() {
            match fastrand::u8(..8) {
                _ if self.present().count() < LEAST_ENTRIES => drop(self.add(40).await),
                0 | 1 => drop(self.add(fastrand::usize(1..=4)).await),
                choice => self.check(choice < 6).await,
            }
        }
        self
    }

    /// A write without an answer may still take effect, so it then turns to another key.
    async fn fill_and_delete(stage: &'a Stage) -> Vec<String> {
        let mut wrong = Vec::new();
        for number in (0..).take_while(|_| !stage.is_over()) {
            let mut client = Self::new(
                stage,
                &TYPES[number % TYPES.len()],
                &format!("brief{number}"),
                0,
            );
            while !stage.is_over() && client.add(60).await {
                let (command, count) = (
                    client.filled(client.commands.count, ""),
                    client.present().count(),
                );
                let reply = client.call(&command).await;
                if reply
                    .as_ref()
                    .is_some_and(|it| *it != RedisValue::Integer(count as i64))
                {
                    client
                        .wrong
                        .push(format!("{command} gives {reply:?}, and not {count}"));
                }
                client.check(false).await;
                if count > fastrand::usize(100..800) {
                    let Some(_) = client.call(&client.filled("DEL K", "")).await else {
                        break;
                    };
                    client.known.values_mut().for_each(|it| *it = false);
                }
            }
            wrong.append(&mut client.wrong);
        }
        wrong
    }
}

/// The entries of a key, as an export reads them.
async fn entries_of(at: &str, key: &str) -> Vec<String> {
    let (mut entries, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(after) = cursor {
        let after = quorate::text::percent_encoded(after.as_bytes());
        let (status, part) = ask(
            at,
            "GET",
            &format!("/v1/redis%2F0%2F{key}?part={after}"),
            None,
        )
        .await
        .unwrap();
        assert!([200, 404].contains(&status), "{key}: {part}");
        let text = part["value"].to_string();
        entries.extend(
            text.split('"')
                .filter(|it| it.starts_with("entry"))
                .map(str::to_owned),
        );
        cursor = part["next"].as_str().map(str::to_owned);
    }
    entries
}

/// Compares a key with what its clients know.
async fn audit(clients: &mut [EntryClient<'_>]) {
    let first = &mut clients[0];
    let (entries, count) = (
        entries_of(&first.stage.any_endpoint(), &first.key).await,
        first.filled(first.commands.count, ""),
    );
    let (count, distinct) = (
        first.call(&count).await,
        entries.iter().collect::<BTreeSet<_>>(),
    );
    if count != Some(RedisValue::Integer(entries.len() as i64)) || distinct.len() != entries.len() {
        first.wrong.push(format!(
            "{} counts {count:?}, and has {} entries, of which {} differ",
            first.key,
            entries.len(),
            distinct.len()
        ));
    }
    for client in clients {
        let differing = client
            .known
            .iter()
            .find(|(entry, is)| distinct.contains(entry) != **is);
        client.wrong.extend(
            differing.map(|(entry, is)| {
                format!("{}: whether it has {entry} should be {is}", client.key)
            }),
        );
        let own = entries.iter().filter(|it| client.known.contains_key(*it));
        if client.commands.name == "list" && !own.is_sorted() {
            client.wrong.push(format!("{} is out of order", client.key));
        }
    }
}

async fn run(stage: Stage) -> Vec<String> {
    let clients = TYPES.iter().flat_map(|commands| {
        (0..CLIENTS).map(|number| EntryClient::new(&stage, commands, commands.name, number))
    });
    let (mut clients, mut wrong) = join(
        join_all(clients.map(EntryClient::share)),
        EntryClient::fill_and_delete(&stage),
    )
    .await;
    stage.until_settled().await;
    for of_one_key in clients.chunks_mut(CLIENTS) {
        audit(of_one_key).await;
    }
    wrong.extend(clients.into_iter().flat_map(|it| it.wrong));
    wrong
}
