//! Backups whose nodes disagree, as a running cluster shows them only for moments.

use std::collections::BTreeMap;

use serde_json::json;
use sha2::{Digest, Sha256};

use super::*;
use crate::cli::export::{Args, run};
use crate::decision::LargeRecordCache;
use crate::decision::fixture::MemoryRecord;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::fixture::sibling;
use crate::dynamo::fixture::{id, member, ring};
use crate::dynamo::key::Key;
use crate::dynamo::record::{Body, Edit, SlotEdit, ValueType};
use crate::dynamo::version::{
    AnchorVerdict, Context, Intent, Ledger, TransactionMarks, WriteStamp,
};
use crate::storage::META_RING;
use crate::terminal::Streams;
use crate::testing::fake::large_set;
use crate::text::hex;
use crate::wire::backup::{BACKUP_START, BackupBlock, BackupHead, BackupTotals};
use crate::wire::record::{encode_record, encode_state_record};
use crate::wire::ring::encode_ring;
use crate::wire::split::SplitState;

const MEMBERS: [&str; 4] = ["n1", "n2", "n3", "n4"];

#[derive(clap::Parser)]
struct Flags {
    #[command(flatten)]
    args: Args,
}

/// The three owners of the key `k`, and then the fourth member.
fn nodes() -> [&'static str; 4] {
    let (ring, mut names) = (ring(&MEMBERS), MEMBERS);
    let owners = &ring.placement(KeyHash::of(b"k").partition()).owners;
    names.sort_by_key(|name| !owners.contains(&id(name)));
    names
}

/// A record with the value `n`, whose write has replaced these others.
fn written(n: u64, replaced: &[u64]) -> Bytes {
    let dots = (replaced.iter().chain([&n])).map(|n| sibling(*n, Body::Tombstone).dot);
    let state = State {
        context: Context::from_parts(Vec::new(), dots.collect()),
        siblings: vec![sibling(n, Body::Value(n.to_string().into()))],
        ..State::default()
    };
    encode_state_record(&state, None).0
}

fn record(n: u64, replaced: &[u64]) -> StoredItem {
    StoredItem::Record("k".into(), written(n, replaced))
}

fn hint(n: u64) -> StoredItem {
    StoredItem::Hint(id("n1"), "k".into(), written(n, &[]))
}

/// The note that puts the partition of `k` into this state.
fn marked(state: &str) -> StoredItem {
    let states = "outdated filling complete refused handed_over unsent".split(' ');
    let mut note: BTreeMap<_, _> = states.map(|name| (name, Vec::new())).collect();
    note.insert(state, vec![KeyHash::of(b"k").partition().number()]);
    let note = rmp_serde::to_vec_named(&note).unwrap();
    StoredItem::Note("replicas".to_owned(), note.into())
}

/// Exports a backup of these items of each of [`nodes`]. Returns the output, the warnings and the
/// error.
async fn exported(items: Vec<Vec<StoredItem>>) -> (String, String, Option<String>) {
    let (dir, mut files, mut described) = (tempfile::tempdir().unwrap(), Vec::new(), Vec::new());
    for (name, mut items) in nodes().into_iter().zip(items) {
        let ring = encode_ring(&ring(&MEMBERS)).unwrap();
        items.insert(0, StoredItem::Note(META_RING.to_owned(), ring.into()));
        let mut totals = BackupTotals::default();
        for item in &items {
            totals.count(item);
        }
        let head = json!({"node": name, "cluster": "c", "epoch": 1, "boot": 1, "estimate": 1,
            "data_id": member(name).data_id});
        let head: BackupHead = serde_json::from_value(head).unwrap();
        described.push(json!({"head": head, "totals": totals, "bytes": 0}));
        let blocks = [
            BACKUP_START.into(),
            BackupBlock::Head(head).encode(),
            BackupBlock::Items(items).encode(),
            BackupBlock::End(totals).encode(),
        ];
        files.push((format!("{name}.backup"), blocks.concat()));
    }
    let manifest = json!({"format": 1, "started": "", "cluster": "c", "epoch": 1,
        "nodes": described, "without": []});
    files.push(("manifest.json".to_owned(), manifest.to_string().into()));
    let sum =
        |(name, bytes): &(String, Vec<u8>)| format!("{}  {name}\n", hex(&Sha256::digest(bytes)));
    let sums: String = files.iter().map(sum).collect();
    files.push(("SHA256SUMS".to_owned(), sums.into()));
    for (name, bytes) in files {
        std::fs::write(dir.path().join(name), bytes).unwrap();
    }
    let words = ["export", "--backup", dir.path().to_str().unwrap()];
    let Flags { args } = clap::Parser::parse_from(words);
    let (mut data, mut stderr) = (Vec::new(), Vec::new());
    let mut streams = Streams {
        data: &mut data,
        stderr: &mut stderr,
        is_terminal: false,
    };
    let error = run(args, &mut streams).await.err();
    let [data, stderr] = [data, stderr].map(|text| String::from_utf8(text).unwrap());
    (data, stderr, error.map(|error| error.to_string()))
}

fn line(values: &str) -> String {
    format!("{{\"key\":\"k\",\"value\":[{values}]}}\n")
}

#[tokio::test]
async fn p2_the_replicas_and_hints_of_all_nodes_are_merged() {
    let items = vec![
        vec![record(1, &[])],
        vec![record(2, &[1])],
        vec![marked("filling"), record(3, &[])],
        vec![marked("unsent"), record(4, &[]), hint(5)],
    ];
    let (data, _, error) = exported(items).await;
    assert_eq!((data, error), (line("2,3,4,5"), None));
}

#[tokio::test]
async fn p7_copies_that_may_predate_a_reaped_tombstone_are_left_out() {
    let rolled_back = vec![marked("outdated"), record(2, &[]), hint(3)];
    let retired = vec![record(4, &[])];
    let (data, _, error) = exported(vec![vec![record(1, &[])], vec![], rolled_back, retired]).await;
    assert_eq!((data, error), (line("1"), None));
}

#[tokio::test]
async fn p11_damage_is_reported_and_fails_the_export_if_no_copy_is_intact() {
    let damaged = || vec![StoredItem::Record("k".into(), "no record".into())];
    let (data, said, error) = exported(vec![damaged(), vec![record(1, &[])]]).await;
    assert_eq!((data, error), (line("1"), None));
    assert!(said.contains("from their other copies: 1"), "{said}");
    let (data, said, error) = exported(vec![damaged(), damaged()]).await;
    assert!(data.is_empty() && said.contains("k: every copy"), "{said}");
    assert!(error.unwrap().contains("no intact copy of 1 key"));
}

#[tokio::test]
async fn a_backup_that_lacks_partitions_is_exported_and_fails() {
    let (data, _, error) = exported(vec![vec![record(1, &[])]]).await;
    assert_eq!(data, line("1"));
    assert!(error.unwrap().contains("no whole copy of 64 of 256"));
}

#[tokio::test]
async fn p21_an_intent_is_applied_if_the_highest_state_of_its_anchor_has_the_verdict() {
    let stamped = |key: &'static str, count, marks| {
        let (stamp, deleted) = (
            WriteStamp {
                count,
                ..WriteStamp::NONE
            },
            sibling(1, Body::Tombstone),
        );
        let state = State {
            context: Context::from_parts(Vec::new(), vec![deleted.dot]),
            siblings: vec![deleted],
            ledger: Some(
                Ledger {
                    stamp,
                    marks,
                    ..Ledger::default()
                }
                .into(),
            ),
            ..State::default()
        };
        StoredItem::Hint(id("n1"), key.into(), encode_state_record(&state, None).0)
    };
    let (mut prepared, mut committed) = (TransactionMarks::default(), TransactionMarks::default());
    let effects = encode_effects(&[KeyCommand::Add(None, 5)]);
    prepared.intent = Some(Intent {
        id: 7,
        anchor: "anchor".into(),
        at: 1,
        effects,
    });
    committed.verdicts = vec![AnchorVerdict {
        id: 7,
        others: vec!["k".into()],
    }];
    for (count_without_verdict, has_committed) in [(1, true), (3, false)] {
        let items = vec![
            vec![stamped(
                "anchor",
                count_without_verdict,
                TransactionMarks::default(),
            )],
            vec![stamped("anchor", 2, committed.clone())],
            vec![stamped("k", 1, prepared.clone())],
        ];
        let (data, _, error) = exported(items).await;
        assert_eq!(
            (data.contains(r#""key":"k","value":[5]"#), error),
            (has_committed, None),
            "{data}"
        );
    }
}

/// The effects of a transaction, as 0.7.0 has stored them in an intent.
fn encode_effects(effects: &[KeyCommand]) -> Bytes {
    rmp_serde::to_vec(&(effects,)).unwrap().into()
}

/// The items of a huge set with these members, under a stamp with the same number.
fn huge_set(members: u64, marks: TransactionMarks) -> Vec<StoredItem> {
    let (mut state, mut record, mut cache) = (
        large_set(members),
        MemoryRecord::default(),
        LargeRecordCache::default(),
    );
    let stamp = WriteStamp {
        count: members,
        ..WriteStamp::NONE
    };
    state.ledger = Some(
        Ledger {
            stamp,
            marks,
            ..Ledger::default()
        }
        .into(),
    );
    cache.sizes.entries = 100;
    record
        .edit(&Key::new("k".into()).unwrap(), cache.sizes, &cache, |it| {
            it.merge(&state)
        })
        .unwrap();
    let head = record.split().filter(SplitState::is_huge).unwrap();
    let rows = record
        .stored_rows()
        .map(|(number, row)| StoredItem::Row(head.generation().unwrap(), number, row));
    std::iter::once(StoredItem::Record(
        "k".into(),
        encode_record(&head.encode(), None),
    ))
    .chain(rows)
    .collect()
}

#[tokio::test]
async fn p21_a_huge_key_comes_in_parts_from_its_highest_intact_copy_and_with_its_committed_intent()
{
    let steps = vec![
        ("0001".into(), SlotEdit::Remove),
        ("added".into(), SlotEdit::Put(Bytes::new())),
    ];
    let effects = encode_effects(&[KeyCommand::Edit(Edit {
        of: ValueType::Set,
        steps,
    })]);
    let marks = TransactionMarks {
        intent: Some(Intent {
            id: 7,
            anchor: "k".into(),
            at: 1,
            effects,
        }),
        verdicts: vec![AnchorVerdict {
            id: 7,
            others: Vec::new(),
        }],
        ..TransactionMarks::default()
    };
    let mut damaged = huge_set(402, marks.clone());
    damaged.remove(3);
    let (data, _, error) = exported(vec![
        huge_set(400, TransactionMarks::default()),
        huge_set(401, marks),
        damaged,
    ])
    .await;
    let lines = data
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let mut members: Vec<String> = Vec::new();
    for mut line in lines {
        assert_eq!(line["from"], members.len());
        members.extend(serde_json::from_value::<Vec<_>>(line["value"][0].take()).unwrap());
    }
    members.sort();
    let expected = (2..=401)
        .map(|it| format!("{it:04}"))
        .chain(["added".to_owned()]);
    assert_eq!((members, error), (expected.collect(), None));
    assert!(data.lines().count() > 4, "{data}");
}
