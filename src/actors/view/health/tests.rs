//! The board under the calls of several workers, with paused time.

use tokio::time::{advance, pause};

use super::*;
use crate::metrics::counter::Label;

const MILLI: Duration = Duration::from_millis(1);

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

#[actix::test]
async fn one_answer_makes_a_node_reachable_and_a_calm_makes_it_preferred() {
    pause();
    let board = HealthBoard::default();
    let node = board.of(&id("n2"));
    assert!(node.is_reachable() && node.is_preferred(), "never tried");
    node.failed();
    let lost = Instant::now();
    assert!(!node.is_reachable());
    advance(MILLI * 8).await;
    node.failed();
    assert_eq!(node.lost_since(), Some(lost), "not anew");
    board.of(&id("n2")).answered(MILLI * 8);
    assert!(node.is_reachable() && !node.is_preferred());
    assert_eq!(node.lost_since(), None);
    assert_eq!(node.latency(), MILLI * 8);
    advance(Duration::from_secs(3)).await;
    node.answered(MILLI * 8);
    assert!(node.is_preferred());
}

#[actix::test]
async fn a_silent_node_is_found_out_by_reviews_and_told_of_once() {
    pause();
    let board = HealthBoard::default();
    let (silent, well) = (board.of(&id("b")), board.of(&id("c")));
    let _out = silent.attempt(Call::Light);
    well.attempt(Call::Light).answered();
    let mut told = Vec::new();
    for _ in 0..20 {
        advance(MILLI * 100).await;
        told.extend(board.review());
    }
    let b = |before, now| {
        let node = id("b");
        HealthChange { node, before, now }
    };
    let expected = [
        b(Reachability::Preferred, Reachability::Slow),
        b(Reachability::Slow, Reachability::Unreachable),
    ];
    assert_eq!(told, expected);
    assert!(!silent.is_reachable() && well.is_preferred());
}

#[actix::test]
async fn p9_a_node_that_takes_the_name_of_a_dead_member_starts_as_reachable() {
    let board = HealthBoard::default();
    let (member, former) = (board.of(&id("b")), board.of(&id("c")));
    for node in [&member, &former] {
        node.failed();
        node.note_clock(7);
    }
    assert_eq!(board.review().len(), 2);
    board.forget_others(|node| *node == id("b"));
    assert_eq!(
        (member.is_reachable(), member.clock_lead()),
        (false, Some(7))
    );
    assert_eq!((former.is_preferred(), former.clock_lead()), (true, None));
    assert_eq!(board.review(), []);
}

#[actix::test]
async fn who_has_stood_still_itself_blames_nobody() {
    pause();
    let board = HealthBoard::default();
    let _out = board.of(&id("b")).attempt(Call::Light);
    advance(Duration::from_secs(9)).await;
    assert_eq!(board.review(), Vec::new());
}

#[actix::test]
async fn a_call_that_is_dropped_is_over() {
    pause();
    let node = HealthBoard::default().of(&id("b"));
    drop(node.attempt(Call::Light));
    advance(Duration::from_secs(9)).await;
    node.attempt(Call::Durable).answered();
    assert!(node.is_preferred());
    node.probe().failed();
    let counted = [
        (CallKind::Read, CallOutcome::GivenUp),
        (CallKind::Write, CallOutcome::Answered),
        (CallKind::Probe, CallOutcome::Failed),
    ];
    for kind in CallKind::ALL {
        for outcome in CallOutcome::ALL {
            let expected = u64::from(counted.contains(&(*kind, *outcome)));
            let is = node.calls().outcomes(*kind, *outcome);
            assert_eq!(is, expected, "{kind:?} {outcome:?}");
        }
    }
    assert_eq!(node.calls().durations(CallKind::Write).count(), 1);
}
