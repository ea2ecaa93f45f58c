//! What released programs send, store and compute, byte by byte: a later one must do the same.

mod batches;
mod commands;
mod frozen;
mod members;
mod records;
mod release_0_5;
mod release_0_6;
mod release_0_7;
mod sites;

use std::collections::BTreeMap;

use bytes::Bytes;

use self::frozen::Frozen;
use super::entropy::{KeysCall, KeysReply, LeavesCall, LeavesReply, RootsReply, SyncReply};
use super::figures::{Figures, HintFigures, OperationFigures};
use super::hello::{FoundReply, HelloReply};
use super::reaping::{ReapCall, ReapReply, SteadyCall, SteadyReply};
use super::ring::encode_ring;
use super::transfer::{DigestReply, FlipCall, FlipReply};
use super::transfers::{Burden, LimitCall, OldCopies, Transfer};
use crate::dynamo::fixture::{Dice, id, member};
use crate::dynamo::key::{Partition, fnv1a64};
use crate::dynamo::membership::lifecycle::{
    FoundRefusal, Founding, Hello, NodeState, Refusal, RingStamp,
};
use crate::dynamo::membership::promise::{
    AcceptReply, Accepted, Acceptor, Ballot, PredictReply, Proposal,
};
use crate::dynamo::ring::{
    Change, ClusterId, Departure, Member, MemberChange, PlanError, Ring, RingHash, plan,
};

const MESSAGES: &str = include_str!("../../../../tests/golden/messages-v1.txt");
const MESSAGES_0_4_0: &str = include_str!("../../../../tests/golden/messages-0.4.0.txt");
const RINGS: &str = include_str!("../../../../tests/golden/rings-v1.txt");

#[test]
fn the_messages_of_0_4_0_are_frozen() {
    let mut frozen = Frozen::new(MESSAGES_0_4_0);
    batches::check(&mut frozen);
    commands::check(&mut frozen);
    members::check(&mut frozen);
    records::check(&mut frozen);
    sites::check(&mut frozen);
    frozen.assert_all_used();
}

fn ballot() -> Ballot {
    Ballot {
        round: 3,
        proposer: id("n2"),
    }
}

fn member_changes() -> Vec<MemberChange> {
    let (node, new) = (id("n1"), member("n5"));
    vec![
        MemberChange::Join(new.clone()),
        MemberChange::Leave(node.clone()),
        MemberChange::Replace {
            old: node.clone(),
            new,
        },
        MemberChange::Forget(node.clone()),
        MemberChange::Weight {
            node: node.clone(),
            weight: 3,
        },
        MemberChange::Zone {
            node: node.clone(),
            zone: "z9".to_owned(),
        },
        MemberChange::Spare(node),
    ]
}

fn founding() -> Founding {
    Founding {
        founder: id("n1"),
        attempt: 2,
        cluster: ClusterId(7),
        replicas: 3,
        members: vec![member("n1"), member("n2")],
        level: crate::dynamo::ring::Level::Plain,
    }
}

#[test]
fn changes_are_frozen() {
    let mut frozen = Frozen::new(MESSAGES);
    let changes = [
        Change::Found {
            cluster: ClusterId(7),
            replicas: 3,
            members: vec![member("n1")],
        },
        Change::Join(member("n5")),
        Change::Recover(member("n1")),
        Change::Retire,
        Change::Revert(None),
        Change::Revert(Some(id("n1"))),
        Change::Commit(member_changes()),
        Change::Cancel,
        Change::Steer {
            node: id("n1"),
            down: true,
        },
    ];
    let staged = member_changes().into_iter().map(Change::Stage);
    for (n, change) in changes.into_iter().chain(staged).enumerate() {
        let hash = RingHash(9);
        frozen.is(&format!("proposal-{n}"), &Proposal { change, hash });
    }
}

#[test]
fn reasons_against_a_change_are_frozen() {
    let mut frozen = Frozen::new(MESSAGES);
    let node = || id("n1");
    let errors = [
        PlanError::AlreadyFounded,
        PlanError::NoRing,
        PlanError::NoMembers,
        PlanError::NameTaken(node()),
        PlanError::AlreadyMember(node()),
        PlanError::NotMember(node()),
        PlanError::StillMoving,
        PlanError::NotMoving,
        PlanError::Departed(node()),
        PlanError::NobodyLeft,
        PlanError::Conflict(node()),
        PlanError::NothingToChange,
        PlanError::CannotCancel,
        PlanError::TooMuchStaged,
        PlanError::Flipped,
    ];
    for (n, error) in errors.into_iter().enumerate() {
        frozen.is(
            &format!("cannot-follow-{n}"),
            &PredictReply::CannotFollow(error),
        );
    }
}

#[test]
fn promises_are_frozen() {
    let mut frozen = Frozen::new(MESSAGES);
    let (hash, accepted) = (RingHash(9), None);
    frozen.is("promised", &PredictReply::Promised { hash, accepted });
    frozen.is("predict-outbid", &PredictReply::Outbid(ballot()));
    frozen.is(
        "predict-wrong-epoch",
        &PredictReply::WrongEpoch { current: 4 },
    );
    frozen.is("accept-outbid", &AcceptReply::Outbid(ballot()));
    frozen.is(
        "accept-wrong-epoch",
        &AcceptReply::WrongEpoch { current: 4 },
    );
    frozen.is("accept-hash-differs", &AcceptReply::HashDiffers { hash });
    let error = PlanError::NoRing;
    frozen.is("accept-cannot-follow", &AcceptReply::CannotFollow(error));
    let change = Change::Retire;
    let accepted = Accepted {
        ballot: ballot(),
        proposal: Proposal { change, hash },
    };
    frozen.is("acceptor-new", &Acceptor::default());
    let acceptor = Acceptor {
        epoch: 5,
        promised: Some(ballot()),
        accepted: Some(accepted),
    };
    frozen.is("acceptor", &acceptor);
}

#[test]
fn greetings_and_foundings_are_frozen() {
    let mut frozen = Frozen::new(MESSAGES);
    let (name, at) = (id("n1"), || "n1:8082".to_owned());
    let departed = |how, outdated| Refusal::Departed {
        name: id("n1"),
        how,
        epoch: 6,
        outdated,
    };
    let refusals = [
        Refusal::NameTaken {
            name: name.clone(),
            holder: at(),
        },
        Refusal::NameContested {
            name: name.clone(),
            holder: at(),
        },
        Refusal::Copied {
            name: name.clone(),
            original: at(),
        },
        Refusal::OtherCluster {
            at: at(),
            cluster: ClusterId(7),
        },
        departed(Departure::Left, true),
        departed(Departure::Replaced, false),
        departed(Departure::Forgotten, false),
        Refusal::NotEmpty { name: name.clone() },
        Refusal::Outdated {
            name,
            last_at: at(),
        },
    ];
    for (n, refusal) in refusals.into_iter().enumerate() {
        frozen.is(&format!("refusal-{n}"), &HelloReply::Refused(refusal));
    }
    let states = [
        NodeState::New,
        NodeState::Pending,
        NodeState::Ready,
        NodeState::Leaving,
    ];
    for state in states {
        let hello = Hello {
            from: member("n1"),
            state,
            ring: Some(RingStamp {
                cluster: ClusterId(7),
                epoch: 5,
            }),
            founding: Some(founding()),
            pulled: None,
            news: vec![member("n2")],
            fresh: true,
            level: crate::dynamo::membership::lifecycle::LevelReport::default(),
        };
        frozen.is(&format!("hello-{state}"), &hello);
    }
    frozen.is("found-promised", &FoundReply::Promised);
    let refusals = [
        FoundRefusal::RingExists,
        FoundRefusal::Promised(Box::new(founding())),
        FoundRefusal::NotNamed,
    ];
    for (n, refusal) in refusals.into_iter().enumerate() {
        frozen.is(&format!("found-refused-{n}"), &FoundReply::Refused(refusal));
    }
}

#[test]
fn messages_of_anti_entropy_are_frozen() {
    let mut frozen = Frozen::new(MESSAGES);
    let (key, state) = (Bytes::from_static(b"key"), Bytes::from_static(b"state"));
    let (epoch, partition) = (5, 77);
    frozen.is(
        "roots-reply",
        &RootsReply {
            differing: vec![1],
            unknown: vec![2],
        },
    );
    let partitions = vec![1, 300];
    frozen.is("leaves-call", &LeavesCall { epoch, partitions });
    let leaves = vec![(1, state.clone())];
    frozen.is("leaves-reply", &LeavesReply { leaves });
    let leaves = vec![1, 2];
    frozen.is(
        "keys-call",
        &KeysCall {
            epoch,
            partition,
            leaves,
        },
    );
    let keys = vec![(key, 9)];
    frozen.is("keys-reply", &KeysReply { keys });
    frozen.is("sync-reply", &SyncReply::new(vec![None, Some(state)]));
}

#[test]
fn messages_about_deletes_and_moves_are_frozen() {
    let mut frozen = Frozen::new(MESSAGES);
    let (key, state) = (Bytes::from_static(b"key"), Bytes::from_static(b"state"));
    let (epoch, partition, partitions) = (5, 77, vec![1, 300]);
    frozen.is("steady-call", &SteadyCall { epoch, partitions });
    frozen.is(
        "steady-reply",
        &SteadyReply {
            steady_ms: 7,
            leftovers: vec![3],
        },
    );
    let records = vec![(key, state)];
    frozen.is(
        "reap-call",
        &ReapCall {
            epoch,
            partition,
            records,
        },
    );
    frozen.is("reap-reply", &ReapReply { gone: 3 });
    frozen.is(
        "flip-call",
        &FlipCall {
            epoch,
            partition,
            pulled: true,
        },
    );
    frozen.is("flip-wrong-epoch", &FlipReply::WrongEpoch);
    frozen.is("flip-not-moving", &FlipReply::NotMoving);
    frozen.is(
        "digest-reply",
        &DigestReply {
            root: 1,
            records: 2,
            recovering: true,
            unsure: true,
        },
    );
}

#[test]
fn what_operators_are_shown_is_frozen() {
    let mut frozen = Frozen::new(MESSAGES);
    let one = Partition::new(7).unwrap();
    frozen.is("transfer", &Transfer::of(one, &id("n1")));
    frozen.is("transfer-unknown", &Transfer::unknown(one, &id("n1")));
    let kept = OldCopies {
        partitions: 1,
        keys: 2,
        seconds_left: 3,
    };
    let burden = Burden {
        kept,
        damaged: 5,
        ..Burden::default()
    };
    frozen.is("burden", &burden);
    frozen.is("limit-call", &LimitCall::default());
    let named = |name: &str| name.to_owned();
    let figures = Figures {
        version: named("0.1.0"),
        operations: BTreeMap::from([(named("get"), OperationFigures::default())]),
        hints: BTreeMap::from([(named("n2"), HintFigures::default())]),
        background: BTreeMap::from([(named("hints"), 9)]),
        ..Figures::default()
    };
    frozen.is("figures", &figures);
}

/// A random valid change of the ring.
fn some_change(ring: &Ring, zones: usize, dice: &mut Dice) -> Change {
    let known = |dice: &mut Dice| ring.members[dice.below(ring.members.len())].id.clone();
    let newcomer = |dice: &mut Dice| Member {
        weight: 1 + u32::try_from(dice.below(4)).unwrap(),
        zone: format!("z{}", dice.below(zones)),
        ..member(&format!("n{}", dice.below(40)))
    };
    let one = |dice: &mut Dice| match dice.below(9) {
        0 | 1 if ring.members.len() < 9 => MemberChange::Join(newcomer(dice)),
        0..=2 => MemberChange::Leave(known(dice)),
        3 => MemberChange::Forget(known(dice)),
        4 | 5 => MemberChange::Replace {
            old: known(dice),
            new: newcomer(dice),
        },
        6 => MemberChange::Weight {
            node: known(dice),
            weight: 1 + u32::try_from(dice.below(4)).unwrap(),
        },
        7 => MemberChange::Zone {
            node: known(dice),
            zone: format!("z{}", dice.below(zones)),
        },
        _ => MemberChange::Spare(known(dice)),
    };
    match dice.below(12) {
        0 if ring.members.len() < 9 => Change::Join(newcomer(dice)),
        0 => Change::Revert(Some(known(dice))),
        1 => Change::Recover(Member {
            data_id: dice.roll(),
            ..ring.members[dice.below(ring.members.len())].clone()
        }),
        2 => Change::Steer {
            node: known(dice),
            down: dice.hits(50),
        },
        3 if dice.hits(30) => Change::Revert(None),
        3 | 4 => Change::Cancel,
        5 | 6 => Change::Stage(one(dice)),
        7 => Change::Commit(ring.committable()),
        _ if ring.is_moving() && dice.hits(60) => Change::Retire,
        _ => Change::Commit((0..=dice.below(3)).map(|_| one(dice)).collect()),
    }
}

/// Members compute each ring by themselves, and those of a rolling upgrade run several releases.
#[test]
fn every_ring_that_follows_a_change_is_frozen() {
    let mut seen = Vec::new();
    for seed in 0..16 {
        let mut dice = Dice(seed);
        let zones = 1 + dice.below(4);
        let founder = |n: usize| Member {
            zone: format!("z{}", n % zones),
            weight: 1 + u32::try_from(n % 3).unwrap(),
            ..member(&format!("n{n}"))
        };
        let found = Change::Found {
            cluster: ClusterId(seed),
            replicas: 1 + dice.below(4),
            members: (0..=dice.below(6)).map(founder).collect(),
        };
        let mut ring = plan(None, &found).unwrap();
        let (mut sum, mut steps) = (fnv1a64(&encode_ring(&ring).unwrap()), 0);
        for _ in 0..60 {
            let bytes = match plan(Some(&ring), &some_change(&ring, zones, &mut dice)) {
                Ok(next) => {
                    (ring, steps) = (next, steps + 1);
                    encode_ring(&ring).unwrap()
                }
                Err(why) => rmp_serde::to_vec_named(&why).unwrap(),
            };
            let step = [sum, ring.hash().0, fnv1a64(&bytes)].map(u64::to_le_bytes);
            sum = fnv1a64(&step.concat());
        }
        seen.push(format!("{seed} {steps} {sum:016x}\n"));
    }
    let seen = seen.concat();
    assert!(seen == RINGS, "{seen}");
}
