//! Checks how a state ends once failures stop: every message arrives and no node is interrupted. At
//! most one node stays down, either the new node or an old one.

use quorate_core::dynamo::ring::Change;

use super::Fault;
use super::facts::{Facts, Row};
use super::tables::{Bits, each};
use super::world::{ALL, Action, Node, State, World, numbered};

/// More steps than any change takes.
const STEPS: usize = 400;

/// The joining node.
const NEW: u8 = 3;

/// A node that others pull from. It is not the one that leaves or is replaced.
const GIVER: u8 = 0;

/// With all nodes running, the lifecycles complete the move.
pub(crate) fn ends(world: &World, state: &State) -> bool {
    comes_to_rest(world, state, ALL, false)
}

/// An old owner has died permanently. The move must still end, provided that the dead node has
/// nothing to pull, and that a majority and enough old owners remain.
pub(crate) fn needs_no_giver(world: &World, state: &State) -> bool {
    has_silent(world, state) || comes_to_rest(world, state, ALL & !(1 << GIVER), false)
}

/// Whether a node has forgotten its votes. It counts as missing too, and two missing nodes may be
/// too many.
fn has_silent(world: &World, state: &State) -> bool {
    let talks = world.tables().no_silence();
    state.nodes.iter().any(|it| it.silence != talks)
}

/// The new node has died permanently, and an operator cancels until the move is undone. A move that
/// cannot be undone, because a member was forgotten, completes without the new node.
pub(crate) fn can_go_back(world: &World, state: &State) -> bool {
    has_silent(world, state) || comes_to_rest(world, state, ALL & !(1 << NEW), true)
}

/// Whether the living nodes agree on one ring with no move in progress, or wait for a dead node in
/// a way that is shown to the operator.
///
/// Many states lead to the same states, so results are cached.
fn comes_to_rest(world: &World, state: &State, living: Bits, cancels: bool) -> bool {
    if state.broken.is_some() {
        return true;
    }
    let mut nodes = state.nodes;
    for dead in each(ALL & !living) {
        // From now on, only what other nodes know about the dead node matters.
        let place = usize::from(dead);
        let it = nodes[place];
        nodes[place] = Node {
            ring: it.ring,
            flips: it.flips,
            verified: it.verified,
            ..world.first.nodes[place]
        };
    }
    if let Some(known) = world.calmed().get(&(nodes, living)) {
        return *known;
    }
    // Drop irrelevant state, and messages in flight, which may never arrive.
    let mut state = State {
        nodes,
        crashes: 0,
        losses: 0,
        tries: 0,
        ..world.first.clone()
    };
    let mut passed = Vec::new();
    let mut rests = false;
    for _ in 0..STEPS {
        if state.attempts.is_empty() {
            let place = (state.nodes, living);
            if let Some(known) = world.calmed().get(&place) {
                rests = *known;
                break;
            }
            passed.push(place);
        }
        let Some(action) = next(world, &state, living, cancels) else {
            let there: Vec<_> = each(living).map(|n| state.nodes[usize::from(n)]).collect();
            let same = there.iter().all(|it| it.ring == there[0].ring);
            let facts = world.facts(&there[0]);
            rests = same && (!facts.is_moving || waits(facts, living));
            break;
        };
        state = world.step(&state, action);
        (state.tries, state.committed) = (0, world.first.committed);
    }
    let found = passed.into_iter().map(|place| (place, rests));
    world.calmed().extend(found);
    rests
}

/// Whether the move needs something that the living nodes cannot provide: a vote, a pull by an old
/// owner, or a write that may exist on just W of the old owners.
fn waits(facts: &Facts, living: Bits) -> bool {
    let few = |row: &Row| !row.is_whole_with(living);
    let few = facts.rows.iter().any(|row| row.gained_by != 0 && few(row));
    facts.gainers & !living & !(1 << NEW) != 0 || few || !can_decide(facts, living)
}

fn can_decide(facts: &Facts, living: Bits) -> bool {
    (facts.voters & living).count_ones() * 2 > facts.voters.count_ones()
}

/// The next action: the first one that is possible, in the order below.
fn next(world: &World, state: &State, living: Bits, cancels: bool) -> Option<Action> {
    let is_there = |node: u8| living & 1 << node != 0;
    for (place, it) in state.attempts.iter().enumerate() {
        let answered = true;
        if let Some(at) = each(it.predict_left & living).next() {
            let attempt = place;
            return Some(Action::Predict {
                attempt,
                at,
                answered,
            });
        }
        if let Some(at) = each(it.accept_left & living).next() {
            let attempt = place;
            return Some(Action::Accept {
                attempt,
                at,
                answered,
            });
        }
    }
    let there = || numbered(&state.nodes).filter(|(node, _)| is_there(*node));
    let newest = there().max_by_key(|(_, it)| world.facts(it).epoch)?;
    let behind = there().find(|(_, it)| it.ring != newest.1.ring);
    if let Some((node, _)) = behind {
        let from = newest.0;
        return Some(Action::Learn { node, from });
    }
    if !world.facts(newest.1).is_moving {
        return None;
    }
    if !can_decide(world.facts(newest.1), living) {
        return None;
    }
    if cancels {
        let mut tables = world.tables();
        let change = tables.change_number(Change::Cancel);
        let it = state.nodes[0];
        if tables.propose(it.ring, 0, it.seen, change).is_some() {
            return Some(Action::Propose { node: 0, change });
        }
    }
    let mut moves = Vec::new();
    world.transfers(state, living, &mut moves);
    if world.scenario.fault == Fault::KeepsItsEndToItself {
        let done = |node: &u8| state.nodes[usize::from(*node)].verified;
        moves.retain(|action| match action {
            Action::Bring { node } => !done(node),
            Action::Hear { .. } | Action::Flip { .. } => false,
            _ => true,
        });
    }
    moves.first().copied().or_else(|| {
        there().find_map(|(node, _)| {
            let change = *world.ends_of_move(state, node).first()?;
            Some(Action::Propose { node, change })
        })
    })
}
