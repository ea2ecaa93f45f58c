//! The coordinator on the node `a`, whose owners the tests play. The holder is `c`.

mod intents;

use std::cell::{Cell, RefCell};

use super::*;
use crate::dynamo::coordinator::{DecideReply, Knowledge};
use crate::dynamo::fixture::{all_strong, id, member, owned_by};
use crate::dynamo::handover::WriteGate;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, Wanted};
use crate::dynamo::update::{AppliedWrite, StrongCall, WriteOp};
use crate::dynamo::version::Term;

const EARLIER: Term = Term {
    era: 5,
    number: 1 << 16 | 1,
};
const PRESENT: Term = Term {
    era: 5,
    number: 2 << 16 | 2,
};

struct KnownWorld {
    view: Arc<View>,
    gate: WriteGate,
    elapsed: Cell<Duration>,
    lost: RefCell<Vec<NodeId>>,
}

impl Knowledge for KnownWorld {
    fn view(&self) -> Arc<View> {
        self.view.clone()
    }
    fn gate(&self) -> &WriteGate {
        &self.gate
    }
    fn elapsed(&self) -> Duration {
        self.elapsed.get()
    }
    fn cluster_time(&self) -> Option<u64> {
        Some(1000)
    }
    fn reaches(&self, node: &NodeId) -> bool {
        !self.has_lost(node)
    }
    fn prefers(&self, node: &NodeId) -> bool {
        self.reaches(node)
    }
    fn avoids(&self, _: &NodeId) -> bool {
        false
    }
    fn has_losses(&self, _: &NodeId) -> bool {
        false
    }
    fn holding_level_back(&self) -> NodeId {
        id("a")
    }
    fn by_preference(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nodes.to_vec()
    }
    fn for_reading(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nodes.to_vec()
    }
    fn reads_incoming(&self, _: &View, _: Partition) -> bool {
        false
    }
    fn asks_all(&self) -> bool {
        false
    }
    fn may_hedge(&self) -> bool {
        false
    }
    fn may_retry(&self) -> bool {
        false
    }
    fn hedge_delay(&self) -> Duration {
        Duration::from_millis(5)
    }
}

impl StrongKnowledge for KnownWorld {
    fn term(&self, _: Partition) -> Term {
        PRESENT
    }
    fn has_lost(&self, node: &NodeId) -> bool {
        self.lost.borrow().contains(node)
    }
    fn is_full(&self, _: &NodeId) -> bool {
        false
    }
    fn estimated_time(&self) -> u64 {
        1000
    }
}

struct PlayedRequest {
    machine: StrongMachine,
    world: KnownWorld,
    out: Vec<StrongCommand>,
}

fn stamp(term: Term, count: u64) -> WriteStamp {
    WriteStamp { term, count }
}

impl PlayedRequest {
    fn start(goal: StrongGoal, incoming: Option<&[&str]>, lost: &[&str]) -> Self {
        let operation =
            WriteOperation::new(Key::new("k".into()).unwrap(), WriteOp::Commands(Vec::new()));
        Self::start_with((operation, goal), incoming, lost)
    }

    fn start_with(
        request: (WriteOperation, StrongGoal),
        incoming: Option<&[&str]>,
        lost: &[&str],
    ) -> Self {
        let mut ring = all_strong(owned_by(&["a", "b", "c"], incoming));
        ring.members = ["a", "b", "c", "d", "e"].map(member).into();
        let mut view = View::without_ring(id("a"));
        view.ring = Some(ring.into());
        let world = KnownWorld {
            view: view.into(),
            gate: WriteGate::default(),
            elapsed: Cell::default(),
            lost: RefCell::new(lost.iter().map(|it| id(it)).collect()),
        };
        let (deadline, mut out) = (Duration::from_secs(4), Vec::new());
        let machine =
            StrongMachine::start(request, RequestId::default(), deadline, &world, &mut out);
        Self {
            machine,
            world,
            out,
        }
    }

    fn read() -> Self {
        Self::start(StrongGoal::Read(Wanted::Whole), None, &[])
    }

    /// A write whose key has a record of the present term.
    fn write(incoming: Option<&[&str]>, lost: &[&str]) -> Self {
        let mut write = Self::start(StrongGoal::Write, incoming, lost);
        write.shows("a", stamp(PRESENT, 1), true);
        write
    }

    fn handle(&mut self, event: impl FnOnce(u32) -> StrongEvent) -> String {
        self.out.clear();
        let event = event(self.machine.request.round);
        self.machine.handle(event, &self.world, &mut self.out);
        self.said()
    }

    /// The latest commands, without the timers.
    fn said(&self) -> String {
        let text = |command: &StrongCommand| match command {
            StrongCommand::Look { owner, .. } => Some(format!("look {owner}")),
            StrongCommand::Decide { to, .. } => Some(format!("decide {to}")),
            StrongCommand::Store { owners, .. } => Some(
                owners
                    .iter()
                    .fold("store".to_owned(), |all, it| format!("{all} {it}")),
            ),
            StrongCommand::Resolve => Some("resolve".to_owned()),
            StrongCommand::Confirm(..) => Some("confirm".to_owned()),
            StrongCommand::AnswerRead(_) | StrongCommand::AnswerWrite(_) => {
                Some("answer".to_owned())
            }
            StrongCommand::Fail(it) => Some(format!(
                "{:?}, {}",
                it.applied(),
                it.silence().unwrap_or_default()
            )),
            StrongCommand::Wake(_) | StrongCommand::Reroute(..) => None,
        };
        self.out
            .iter()
            .filter_map(text)
            .collect::<Vec<_>>()
            .join("; ")
    }

    fn call(&self) -> &StrongCall {
        let call = self.out.iter().find_map(|it| {
            let StrongCommand::Decide { write, .. } = it else {
                return None;
            };
            write.terms.strong.as_deref()
        });
        call.unwrap()
    }

    fn replies(&mut self, owner: &str, header: CopyHeader) -> String {
        let (owner, outcome) = (id(owner), Ok((header, Some(State::default()))));
        self.handle(|round| StrongEvent::Looked {
            round,
            owner,
            outcome,
        })
    }

    fn shows(&mut self, owner: &str, stamp: WriteStamp, is_first_hand: bool) -> String {
        self.replies(
            owner,
            CopyHeader {
                promise: PRESENT,
                stamp,
                is_first_hand,
            },
        )
    }

    fn decides(&mut self, outcome: Result<WriteStamp, Fault>) -> String {
        let reply = DecideReply::Applied(AppliedWrite::unchanged(Vec::new()));
        let outcome = outcome.map(|stamp| (reply, stamp));
        self.handle(|round| StrongEvent::Decided { round, outcome })
    }

    fn stores(&mut self, owner: &str, outcome: Result<(), Fault>) -> String {
        let owner = id(owner);
        self.handle(|round| StrongEvent::Stored {
            round,
            owner,
            outcome,
        })
    }

    fn wakes(&mut self, millis: u64) -> String {
        self.world.elapsed.set(Duration::from_millis(millis));
        self.handle(|_| StrongEvent::Woken)
    }
}

#[test]
fn a_read_answers_when_a_majority_has_one_stamp_at_first_hand_whatever_its_term() {
    for stamp in [WriteStamp::NONE, stamp(EARLIER, 1), stamp(PRESENT, 1)] {
        let mut read = PlayedRequest::read();
        assert_eq!(read.said(), "look a; look b");
        assert_eq!(read.shows("a", stamp, true), "");
        assert_eq!(read.shows("b", stamp, true), "answer");
    }
}

#[test]
fn p20_copies_that_repair_has_spread_settle_no_read() {
    let mut read = PlayedRequest::read();
    read.shows("a", stamp(EARLIER, 2), true);
    assert_eq!(read.shows("b", stamp(EARLIER, 2), false), "look c");
    assert_eq!(read.shows("c", stamp(EARLIER, 1), true), "look a");

    assert_eq!(read.shows("a", stamp(EARLIER, 2), true), "decide c");
}

#[test]
fn p20_a_read_shows_a_newer_state_only_after_a_majority_has_accepted_it() {
    let mut read = PlayedRequest::read();
    read.shows("a", stamp(PRESENT, 1), true);
    assert_eq!(read.shows("b", stamp(PRESENT, 2), true), "store a c");
    assert_eq!(read.stores("a", Err(Fault::Fenced)), "");
    assert_eq!(read.stores("c", Ok(())), "answer");
}

#[test]
fn p20_a_comparison_counts_only_owners_that_have_promised_the_term() {
    let mut write = PlayedRequest::start(StrongGoal::Write, None, &[]);
    let absent = |promise| CopyHeader {
        promise,
        stamp: WriteStamp::NONE,
        is_first_hand: true,
    };
    assert_eq!(write.replies("a", absent(EARLIER)), "look b");
    assert_eq!(write.replies("b", absent(PRESENT)), "decide c");
    assert!(write.call().compared.is_some() && write.call().is_settled);
}

#[test]
fn a_write_of_the_present_term_takes_one_call_and_one_more_owner() {
    let mut write = PlayedRequest::write(None, &[]);
    assert_eq!(
        (write.said().as_str(), &write.call().compared),
        ("decide c", &None)
    );
    assert_eq!(write.decides(Ok(stamp(PRESENT, 2))), "store a b");
    assert_eq!(write.stores("a", Ok(())), "confirm; answer");
    assert!(!write.machine.is_done());
    write.stores("b", Ok(()));
    assert!(write.machine.is_done());
}

#[test]
fn p20_during_a_move_a_write_needs_a_majority_of_the_old_and_of_the_new_owners() {
    let mut write = PlayedRequest::write(Some(&["c", "d", "e"]), &[]);
    assert_eq!(write.decides(Ok(stamp(PRESENT, 2))), "store a b d e");
    assert_eq!(write.stores("a", Ok(())), "");
    assert_eq!(write.stores("e", Ok(())), "confirm; answer");
}

#[test]
fn a_write_without_a_majority_is_retried_under_its_id_and_is_not_confirmed() {
    let mut write = PlayedRequest::write(None, &[]);
    let request = write.call().id;
    write.decides(Ok(stamp(PRESENT, 2)));
    write.stores("a", Err(Fault::Fenced));
    write.stores("b", Err(Fault::Fenced));
    assert_eq!(write.wakes(10), "look a");
    write.shows("a", stamp(PRESENT, 1), true);
    assert!(write.call().id == request && write.call().attempt > 0);
    write.decides(Ok(stamp(PRESENT, 3)));
    assert_eq!(write.stores("b", Ok(())), "answer");
}

#[test]
fn a_first_attempt_below_the_horizon_takes_a_higher_id_and_a_retry_ends_as_unknown() {
    let mut write = PlayedRequest::write(None, &[]);
    let request = write.call().id;
    write.decides(Err(Fault::Forgotten(9)));
    write.wakes(10);
    write.shows("a", stamp(PRESENT, 1), true);
    assert!(write.call().id > request && write.call().attempt == 0);
    write.decides(Err(Fault::Broken));
    write.wakes(20);
    write.shows("a", stamp(PRESENT, 1), true);
    assert_eq!(write.decides(Err(Fault::Forgotten(10))), "Unknown, ");
}

#[test]
fn a_holder_that_only_this_node_has_lost_is_called_through_another_owner() {
    let write = PlayedRequest::write(None, &["c"]);
    assert_eq!(
        (write.said().as_str(), &write.call().relay_to),
        ("decide b", &Some(id("c")))
    );
}

#[test]
fn without_a_majority_the_error_names_the_silent_owners_and_says_whether_a_holder_was_asked() {
    let mut early = PlayedRequest::start(StrongGoal::Write, None, &["b", "c"]);
    assert_eq!(early.wakes(999), "");
    assert_eq!(early.wakes(1100), "No, no answer from b, c");
    let mut late = PlayedRequest::write(None, &[]);
    late.world.lost.replace(vec![id("b"), id("c")]);
    assert_eq!(late.wakes(1100), "");
    assert_eq!(late.wakes(4000), "Unknown, no answer from b, c");
}
