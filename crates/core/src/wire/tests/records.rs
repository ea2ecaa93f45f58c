//! States, excerpts and deltas, and the digests that nodes and sites compare.

use bytes::Bytes;

use super::commands::ranked;
use super::frozen::Frozen;
use crate::dynamo::key::{KeyHash, fnv1a64};
use crate::dynamo::merkle::{Leaf, LeafDigests};
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::{
    BEFORE_INTERVALS, Body, Content, CounterShare, Item, ItemSlot, Lifetime, ONLY_EXPIRED, Offset,
    Sibling, State, UNSTAMPED, ValueType, tag_of,
};
use crate::dynamo::update::WriteKind;
use crate::dynamo::version::{Clock, Context, Dot, Reason, Remembered, RequestId, WriterId};
use crate::wire::entropy::{decode_leaves, encode_leaves};
use crate::wire::request_id::{AskedWrite, id_of};
use crate::wire::split::{SplitState, encode_briefly, state_digest};
use crate::wire::state::{decode_state_or_excerpt, encode_state};

pub(super) const NOW: u64 = 1_800_000_000_000;
pub(super) const REQUEST: RequestId = RequestId {
    id: (7 << 64) + 8,
    fingerprint: 9,
};

pub(super) fn check(frozen: &mut Frozen) {
    states(frozen);
    digests(frozen);
    request_ids(frozen);
}

fn dot(n: u64) -> Dot {
    let (incarnation, ordinal) = (Incarnation(7), 3);
    Dot {
        writer: WriterId {
            incarnation,
            ordinal,
        },
        n,
    }
}

pub(super) fn context(n: u64) -> Context {
    Context::from_parts(vec![(dot(n).writer, n)], vec![dot(300)])
}

fn remembered((n, reason): (u64, Reason)) -> Remembered {
    Remembered {
        dot: dot(n),
        reason,
        request: REQUEST,
    }
}

pub(super) fn clock(tag: Option<u64>) -> Clock {
    Clock {
        seen: context(2),
        remembered: vec![remembered((1, Reason::Doubtful))],
        tag,
    }
}

pub(super) fn bodies() -> [Body; 4] {
    let raw = |expires| Body::Raw {
        media: "a/b".into(),
        bytes: Bytes::from_static(b"\0\xff"),
        expires,
    };
    [
        Body::Value("1".into()),
        Body::Expiring("2".into(), NOW),
        raw(None),
        raw(Some(NOW)),
    ]
}

pub(super) fn empty() -> State {
    State {
        context: context(200),
        ..State::default()
    }
}

fn plain() -> State {
    let sibling = |(n, body)| Sibling {
        dot: dot(n),
        body,
        request: REQUEST,
        written: NOW - n,
    };
    let bodies = bodies().into_iter().chain([Body::Tombstone]);
    let reasons = [
        Reason::Keyed,
        Reason::Late,
        Reason::Remote,
        Reason::Retried,
        Reason::Doubtful,
    ];
    State {
        siblings: (1..).zip(bodies).map(sibling).collect(),
        remembered: (1..).zip(reasons).map(remembered).collect(),
        ..empty()
    }
}

fn item(of: ValueType, n: u64, born: u64, content: Content) -> Item {
    let name = format!("{n:03}").into();
    Item {
        slot: ItemSlot { of, name },
        dot: dot(n),
        written: NOW + n,
        born,
        content,
    }
}

/// Has every kind of item and lifetime, and both recent and older offsets.
fn typed(field_bytes: usize) -> State {
    let (mut state, share) = (empty(), CounterShare { run: 4, sum: -5 });
    let field = Content::Value(vec![b'1'; field_bytes].into());
    state.entries.items = vec![
        item(
            ValueType::Counter,
            1,
            BEFORE_INTERVALS,
            Content::Share(share),
        ),
        item(
            ValueType::Set,
            2,
            BEFORE_INTERVALS,
            Content::Value("".into()),
        ),
        item(ValueType::Map, 3, UNSTAMPED, field),
        item(ValueType::Map, 4, NOW, Content::Share(share)),
        item(
            ValueType::SortedSet,
            5,
            NOW + 9,
            Content::Value("1.5".into()),
        ),
    ];
    let restated = Lifetime {
        is_restated: true,
        renewed: vec![1, REQUEST.id],
        includes: Context::from_parts(vec![(dot(2).writer, 2)], Vec::new()),
        ..Lifetime::new(dot(7), NOW, Some(NOW + 50))
    };
    state.entries.lifetimes = vec![Lifetime::new(dot(6), 0, None), restated];
    let offset = |n| {
        let Item { slot, dot, .. } = item(ValueType::Map, n, NOW, Content::Share(share));
        Offset { slot, dot, share }
    };
    state.entries.offsets = (10..27).map(offset).collect();
    state
}

fn collection(of: ValueType, count: u64, born: u64) -> State {
    let mut state = empty();
    let item = |n| item(of, n, born, Content::Value("1".into()));
    state.entries.items = (1..=count).map(item).collect();
    state
}

pub(super) fn excerpt() -> State {
    let split = SplitState::of(&collection(ValueType::SortedSet, 150, NOW), None);
    split.unwrap().excerpt(vec!["002".into(), "absent".into()])
}

fn states(frozen: &mut Frozen) {
    let decode = |bytes: &Bytes| decode_state_or_excerpt(bytes).unwrap();
    let mut with_ranks = excerpt();
    with_ranks.entries.excerpt.as_mut().unwrap().ranked = vec![ranked()];
    for (name, state) in [
        ("state-plain", plain()),
        ("state-typed", typed(1)),
        ("excerpt", excerpt()),
        ("excerpt-ranked", with_ranks),
        ("delta", excerpt().based_on(context(199))),
    ] {
        frozen.is_encoded(name, &state, encode_state, decode);
    }
    let large = collection(ValueType::Map, 150, NOW);
    frozen.is("excerpt-brief", &encode_briefly(&large));
    // MessagePack has wider headers from these lengths on.
    for length in [256, 65_536] {
        let bytes = encode_state(&typed(length));
        assert_eq!(decode(&bytes), typed(length));
        frozen.is(&format!("state-hash-{length}"), &fnv1a64(&bytes));
    }
}

fn digests(frozen: &mut Frozen) {
    let mut leaves = LeafDigests::default();
    for (name, state) in [
        ("digest-plain", plain()),
        ("digest-typed", typed(1)),
        ("digest-split", typed(5000)),
        ("digest-split-set", collection(ValueType::Set, 150, NOW)),
        (
            "digest-before-intervals",
            collection(ValueType::Set, 150, BEFORE_INTERVALS),
        ),
    ] {
        let (key, hash) = (name.as_bytes(), KeyHash::of(name.as_bytes()));
        let digest = state_digest(key, &state, &encode_state(&state));
        let of_head = SplitState::of(&state, None).map(|split| split.digest(key));
        let place = (hash.partition().number(), Leaf::of(hash).number());
        frozen.is(name, &(digest, of_head, place));
        leaves.toggle(hash, digest);
    }
    // A split record has a different digest, so all nodes must split at the same size.
    let threshold = (3500..4500).find(|bytes| SplitState::of(&typed(*bytes), None).is_some());
    frozen.is("split-threshold", &threshold.unwrap());
    let bytes = encode_leaves(&leaves);
    frozen.is("merkle-root", &leaves.root().0);
    frozen.is("merkle-leaves-hash", &fnv1a64(&bytes));
    assert_eq!(decode_leaves(&bytes), Some(leaves));
}

/// A client may retry a request, or use an entity tag, at a node of another release.
fn request_ids(frozen: &mut Frozen) {
    let requests = [
        (WriteKind::Create, None, None),
        (WriteKind::Put, Some("clock"), Some(60)),
        (WriteKind::Delete, Some("clock"), None),
        (WriteKind::Change, None, Some(60)),
    ];
    let requests = requests.map(|(kind, clock, ttl)| {
        AskedWrite {
            kind,
            json: b" 1 ",
            clock,
            ttl,
        }
        .identified(id_of(b"name"))
    });
    frozen.are("request-id", requests.map(|it| (it.id, it.fingerprint)));
    frozen.is("entity-tag", &tag_of(requests));
    frozen.is("only-expired", &ONLY_EXPIRED);
}
