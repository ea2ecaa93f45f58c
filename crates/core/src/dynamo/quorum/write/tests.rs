//! Acknowledgements in any order, and what they come to.

use super::*;

fn ids(names: &str) -> Vec<NodeId> {
    names
        .chars()
        .map(|name| NodeId::new(&name.to_string()).unwrap())
        .collect()
}

fn id(name: char) -> NodeId {
    NodeId::new(&name.to_string()).unwrap()
}

fn quorum(owners: &str, incoming: &str, w: usize) -> WriteQuorum {
    let incoming = (!incoming.is_empty()).then(|| ids(incoming));
    WriteQuorum::new(
        &Placement {
            owners: ids(owners),
            incoming,
        },
        w,
    )
}

fn failed(needed: usize, got: usize) -> Decision {
    Decision::Failed(Shortfall { needed, got })
}

/// Owners, incoming owners, W, outcomes in order (`+` acknowledged, `-` failed), decision.
#[test]
fn decisions_follow_the_table() {
    let rows = [
        ("abc", "", 2, "a+", Decision::Wait),
        ("abc", "", 2, "a+a+", Decision::Wait),
        ("abc", "", 2, "a+b+", Decision::Done),
        ("abc", "", 2, "a-b+", Decision::Wait),
        ("abc", "", 2, "a-b-", failed(2, 0)),
        ("abc", "", 2, "a-a+b+", Decision::Done),
        ("abc", "", 9, "a+b+", Decision::Wait),
        ("abc", "", 2, "x+y+", Decision::Wait),
        ("a", "", 2, "a+", Decision::Done),
        // A move needs both sets: c acknowledges only for the old one, d only for the new.
        ("abc", "abd", 2, "a+c+", Decision::Wait),
        ("abc", "abd", 2, "a+b+", Decision::Done),
        ("abc", "abd", 2, "a-d-", failed(2, 0)),
    ];
    for (owners, incoming, w, outcomes, expected) in rows {
        let mut quorum = quorum(owners, incoming, w);
        let mut last = quorum.decide();
        for outcome in outcomes.as_bytes().chunks(2) {
            let acked = outcome[1] == b'+';
            let outcome_of = acked.then_some(()).ok_or(Fault::Unreachable);
            last = quorum.record(&id(char::from(outcome[0])), outcome_of);
        }
        assert_eq!(last, expected, "{owners}/{incoming} W={w} {outcomes}");
    }
}

/// Runs a script of words. `b-` is an owner's outcome; `b>x` calls up a fallback for it, which
/// must be x (`.` is nobody), and `bx+` is that one's outcome. `b!` is an owner that knows a rival,
/// and `b?` one that recovers.
fn follow(quorum: &mut WriteQuorum, script: &str) -> Decision {
    for word in script.split_whitespace() {
        let letters: Vec<char> = word.chars().collect();
        let outcome = match letters.last() {
            Some('+') => Ok(()),
            Some('!') => Err(Fault::Objects(Objection::Rival)),
            Some('?') => Err(Fault::Objects(Objection::Recovering)),
            _ => Err(Fault::Unreachable),
        };
        match letters[..] {
            [owner, '>', expected] => {
                let called = quorum.assign_fallback(&id(owner));
                let expected = (expected != '.').then(|| id(expected));
                assert_eq!(called, expected, "{word} of {script}");
            }
            [owner, _] => drop(quorum.record(&id(owner), outcome)),
            [owner, fallback, _] => {
                quorum.record_hint(&id(owner), &id(fallback), outcome);
            }
            _ => panic!("{word}"),
        }
    }
    quorum.decide()
}

fn told(acks: Acks) -> String {
    let incoming = acks.incoming.map_or_default(|n| format!("+{n}"));
    format!("{}{incoming}/{}", acks.home, acks.hinted)
}

/// Owners, incoming owners, W, fallbacks, script, decision, who acknowledged (home, or
/// home and incoming, by fallbacks), owners left without.
#[test]
fn slots_are_filled_by_owners_or_by_fallbacks_and_never_twice_by_one_node() {
    use Decision::{Done, Wait};
    let rows = [
        ("abc", "", 2, "de", "a+ b- b>d bd+", Done, "1/1", "c"),
        (
            "abc",
            "",
            2,
            "de",
            "a- a>d ad+ b- b>e be+",
            Done,
            "0/2",
            "c",
        ),
        ("abc", "", 2, "d", "a- a>d b- b>. ad+", Wait, "0/1", "bc"),
        (
            "abc",
            "",
            2,
            "d",
            "a- a>d b- ad+ c-",
            failed(2, 1),
            "0/1",
            "bc",
        ),
        ("abc", "", 3, "de", "a+ b+ c- c>d", Wait, "2/0", "c"),
        (
            "abc",
            "",
            3,
            "de",
            "a+ b+ c- c>d cd- c>e ce+",
            Done,
            "2/1",
            "",
        ),
        // A fallback that is left may still save a lost slot; none is left for a second.
        ("abc", "", 2, "d", "a- b-", Wait, "0/0", "abc"),
        ("abc", "", 2, "d", "a- b- c-", failed(2, 0), "0/0", "abc"),
        // The owner itself counts for more than its fallback, and the slot only once.
        ("abc", "", 2, "d", "a- a>d ad+ a+", Wait, "1/0", "bc"),
        ("abc", "", 2, "de", "a- a>d a>. ad+ a>.", Wait, "0/1", "bc"),
        // A fallback's outcome for another owner does not count for this slot.
        ("abc", "", 2, "de", "a- a>d ae+ bd+", Wait, "0/0", "abc"),
        // A slot in both sets counts in both.
        ("abc", "abd", 2, "e", "a- a>e ae+ b+", Done, "1+1/1", "cd"),
        ("abc", "abd", 2, "e", "c- c>e ce+ b+", Wait, "1+1/1", "ad"),
        // An owner counts for its set, and one in both sets for both.
        ("abc", "abd", 2, "", "a+ c+", Wait, "2+1/0", "bd"),
        ("abc", "abd", 2, "", "a+ d+", Wait, "1+2/0", "bc"),
        ("abc", "abd", 2, "", "a+ b+ d+", Done, "2+3/0", "c"),
        ("abc", "def", 2, "", "a+ b+", Wait, "2+0/0", "cdef"),
        ("abc", "def", 2, "", "a+ b+ d+ e+ f+", Done, "2+3/0", "c"),
    ];
    for (owners, incoming, w, spare, script, decision, acks, left) in rows {
        let mut quorum = quorum(owners, incoming, w);
        quorum.add_fallbacks(ids(spare));
        let row = format!("{owners}/{incoming} W={w} {script}");
        assert_eq!(follow(&mut quorum, script), decision, "{row}");
        assert_eq!(told(quorum.acks()), acks, "{row}");
        assert_eq!(quorum.missing(), ids(left), "{row}");
    }
}

#[test]
fn what_cannot_be_met_by_the_reachable_owners_is_foreseen() {
    let rows = [
        ("abc", "", 2, "ab", Decision::Wait),
        ("abc", "", 2, "a", failed(2, 1)),
        ("abc", "", 3, "ab", failed(3, 2)),
        ("abc", "bcd", 2, "abd", Decision::Wait),
        ("abc", "cde", 2, "ab", failed(2, 0)),
    ];
    for (owners, incoming, w, reachable, expected) in rows {
        let quorum = quorum(owners, incoming, w);
        let reachable = ids(reachable);
        let foreseen = quorum.foresee(|id| reachable.contains(id));
        assert_eq!(foreseen, expected, "{owners}/{incoming} W={w}");
    }
}

/// Owners, incoming owners, W, script, who is there, whether hints can be done without.
#[test]
fn hints_make_up_only_for_what_owners_that_are_there_cannot() {
    let rows = [
        ("abc", "", 2, "a+ b- b>x bx+", "ac", true),
        ("abc", "", 2, "a+ b- b>x bx+", "a", false),
        ("abc", "", 2, "a+ b- b>x bx+ c+", "ac", false),
        ("abc", "", 2, "a+ b- b>x bx+ c-", "ac", false),
        ("abc", "", 3, "a+ b+ c- c>x cx+", "ab", false),
        // One more owner would not make it a quorum of owners.
        ("abc", "", 2, "a- a>x ax+ b- b>y by+", "c", false),
        ("abc", "", 2, "a+ b+", "abc", false),
        ("abc", "bcd", 2, "a+ c+ b- b>x bx+", "acd", true),
        ("abc", "bcd", 2, "a+ c+ b- b>x bx+", "ac", false),
        ("abc", "bde", 2, "a+ b- b>x bx+ d+", "acd", false),
    ];
    for (owners, incoming, w, script, there, expected) in rows {
        let (mut quorum, there) = (quorum(owners, incoming, w), ids(there));
        quorum.add_fallbacks(ids("xy"));
        follow(&mut quorum, script);
        let may_do = quorum.may_do_without_hints(|id| there.contains(id));
        let row = format!("{owners}/{incoming} W={w} {script}, there: {there:?}");
        assert_eq!(may_do, expected, "{row}");
    }
}

#[test]
fn the_vacancies_are_taken_in_the_order_of_the_owners() {
    let mut quorum = quorum("abc", "", 2);
    quorum.add_fallbacks(ids("xyz"));
    assert_eq!(quorum.vacancy(), Some(&id('a')));
    follow(&mut quorum, "a- a>x b+");
    assert_eq!(quorum.vacancy(), Some(&id('c')));
    follow(&mut quorum, "ax-");
    assert_eq!(quorum.vacancy(), Some(&id('a')));
    let keepers: Vec<NodeId> = quorum.keepers().cloned().collect();
    assert_eq!(keepers, ids("yzb"));
}

/// Seed defect 2: any HTTP answer counted, 404, 409 and 500 too.
#[test]
fn seed_defect_02_no_fault_counts_as_an_acknowledgement() {
    let all = [
        Fault::StaleRing,
        Fault::RingBehind,
        Fault::NotOwner,
        Fault::NotReady,
        Fault::Flipped,
        Fault::Overloaded,
        Fault::Postponed,
        Fault::StorageFull,
        Fault::HintsFull,
        Fault::Damaged,
        Fault::Unreachable,
        Fault::Broken,
        Fault::TimedOut,
    ];
    for fault in all {
        let mut quorum = quorum("abc", "", 2);
        quorum.add_fallbacks(ids("d"));
        quorum.record(&id('a'), Err(fault));
        assert_eq!(quorum.assign_fallback(&id('a')), Some(id('d')));
        quorum.record_hint(&id('a'), &id('d'), Err(fault));
        let second = quorum.record(&id('b'), Err(fault));
        assert_eq!(second, failed(2, 0), "{fault:?}");
    }
}

/// Owners, incoming owners, those that have lost their records, outcomes, decision.
#[test]
fn who_has_lost_its_records_takes_a_write_and_does_not_count() {
    let rows = [
        ("abc", "", "b", "a+ b+", Decision::Wait),
        ("abc", "", "b", "a+ b+ c+", Decision::Done),
        ("abc", "", "b", "a+ b+ c-", failed(2, 1)),
        ("abc", "", "bc", "a+", failed(2, 1)),
        ("abc", "bcd", "d", "a+ b+ d+", Decision::Wait),
        ("abc", "bcd", "d", "a+ b+ c+", Decision::Done),
    ];
    for (owners, incoming, lost, script, expected) in rows {
        let (mut quorum, lost) = (quorum(owners, incoming, 2), ids(lost));
        quorum.discount(|id| lost.contains(id));
        let row = format!("{owners}/{incoming} without {lost:?}: {script}");
        assert_eq!(follow(&mut quorum, script), expected, "{row}");
        assert_eq!(quorum.is_filled(&id('d')), script.contains("d+"), "{row}");
    }
}

#[test]
fn p14_an_owner_that_objects_does_not_count_and_after_a_rival_no_fallback_does() {
    let rows = [
        ("", "a+ b!", Decision::Wait),
        ("", "a+ b! c+", Decision::Done),
        ("", "a+ b! c?", failed(2, 1)),
        ("", "a+ c>x cx+ b!", failed(2, 1)),
        ("", "a+ c>x cx+ b?", Decision::Done),
        ("ade", "a+ b+ d! e!", failed(2, 1)),
    ];
    for (incoming, script, expected) in rows {
        let mut quorum = quorum("abc", incoming, 2);
        quorum.add_fallbacks(ids("xy"));
        assert_eq!(follow(&mut quorum, script), expected, "{script}");
        assert!(
            !quorum.missing().contains(&id('b')),
            "b needs no hint: {script}"
        );
    }
}
