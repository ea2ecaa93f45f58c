//! The steps by which a roster follows the ring. The replica of the node `nX` has the id X, or 10 + X after a loss.

use quorate_core::dynamo::fixture::{id, member, ring};
use quorate_core::dynamo::ring::{Departure, UnderWay};

use super::*;

const NAMES: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", "n6"];

struct RosterTrial {
    ring: Ring,
    roster: ShardRoster,
    heard: BTreeMap<NodeId, HeardReplica>,
    silences: BTreeMap<NodeId, Duration>,
}

impl RosterTrial {
    /// The first members vote, and n1 leads.
    fn of(members: usize, voters: usize) -> Self {
        let homes = NAMES.map(|name| ReplicaHome::of(&member(name)));
        let heard = |(name, id_of): (&&str, u64)| {
            let replica = HeardReplica {
                id: id_of,
                progress: ReplicaProgress::Blank,
                is_full: false,
            };
            (id(name), replica)
        };
        let mut ring = ring(&NAMES[..members]);
        (ring.members.iter_mut()).for_each(|it| it.zone = "a".to_owned());
        Self {
            ring,
            roster: ShardRoster {
                shard: 1,
                generation: 0,
                era: 1,
                since: 0,
                voters: (1..).zip(homes).take(voters).collect(),
                learners: BTreeMap::new(),
            },
            heard: NAMES[..members].iter().zip(1..).map(heard).collect(),
            silences: BTreeMap::new(),
        }
    }

    fn silence(&mut self, node: &str, time: Duration) {
        self.heard.remove(&id(node));
        self.silences.insert(id(node), time);
    }

    fn leave(&mut self, nodes: &[&str]) {
        self.ring.membership.under_way = Some(UnderWay {
            since: 2,
            before: self.ring.members.clone(),
            leaving: nodes.iter().map(|it| (id(it), Departure::Left)).collect(),
            forgot: false,
        });
    }

    /// Takes all steps. Each learner gets this far at once, and the voter with the highest id takes a leadership over.
    fn steps(&mut self, progress: ReplicaProgress) -> String {
        let (mut leader, mut steps) = (1, Vec::new());
        while let Some(step) = self.roster.next_step(&RosterFacts {
            ring: &self.ring,
            leader,
            heard: self.heard.clone(),
            silences: self.silences.clone(),
        }) {
            steps.push(match &step {
                RosterStep::AddLearner(id, home) => {
                    self.heard.get_mut(&home.node).unwrap().progress = progress;
                    format!("learn {id}")
                }
                RosterStep::Promote(id) => format!("vote {id}"),
                RosterStep::Remove(id) => format!("remove {id}"),
                RosterStep::HandOver => {
                    leader = *self.roster.voters.keys().next_back().unwrap();
                    "hand over".to_owned()
                }
            });
            assert!(steps.len() < 20, "{steps:?}");
            self.roster = self.roster.clone().after(&step);
        }
        steps.join(", ")
    }

    fn all_steps(&mut self) -> String {
        self.steps(ReplicaProgress::Current)
    }
}

#[test]
fn a_shard_grows_to_n_voters_and_no_further() {
    let steps = RosterTrial::of(5, 1).all_steps();
    assert_eq!(steps, "learn 2, vote 2, learn 3, vote 3");
    assert_eq!(RosterTrial::of(5, 3).all_steps(), "");
}

#[test]
fn a_learner_votes_only_once_it_is_current_and_is_dropped_if_it_stays_silent() {
    let mut trial = RosterTrial::of(4, 2);
    assert_eq!(trial.steps(ReplicaProgress::Behind), "learn 3");
    trial.silence("n3", LEARNER_SILENCE / 2);
    assert_eq!(trial.all_steps(), "");
    trial.silence("n3", LEARNER_SILENCE);
    assert_eq!(trial.all_steps(), "remove 3, learn 4, vote 4");
}

#[test]
fn a_replica_that_has_had_a_part_is_not_added() {
    let mut trial = RosterTrial::of(3, 2);
    trial.heard.get_mut(&id("n3")).unwrap().progress = ReplicaProgress::Current;
    assert_eq!(trial.all_steps(), "");
}

#[test]
fn a_lost_replica_is_rebuilt_on_its_own_node() {
    let mut trial = RosterTrial::of(5, 3);
    trial.heard.get_mut(&id("n3")).unwrap().id = 13;
    assert_eq!(trial.all_steps(), "learn 13, vote 13, remove 3");
}

#[test]
fn only_a_sound_spare_member_replaces_a_voter_that_is_down_or_long_silent() {
    let replaced = "learn 4, vote 4, remove 2";
    for (members, silence, expected) in [(4, 299, ""), (4, 300, replaced), (3, 300, "")] {
        let mut trial = RosterTrial::of(members, 3);
        trial.silence("n2", Duration::from_secs(silence));
        assert_eq!(trial.all_steps(), expected);
    }
    for (down, is_full, expected) in [
        (&["n2"][..], false, replaced),
        (&["n2", "n4"], false, ""),
        (&["n2"], true, ""),
    ] {
        let mut trial = RosterTrial::of(4, 3);
        trial.ring.membership.down = down.iter().map(|it| id(it)).collect();
        trial.heard.get_mut(&id("n4")).unwrap().is_full = is_full;
        assert_eq!(trial.all_steps(), expected);
    }
}

#[test]
fn the_voters_spread_over_the_zones_and_the_leader_stays() {
    let mut trial = RosterTrial::of(6, 3);
    for (member, zone) in trial.ring.members.iter_mut().zip("aabbac".chars()) {
        member.zone = zone.into();
    }
    assert_eq!(trial.all_steps(), "learn 6, vote 6, remove 2");
}

#[test]
fn each_leaving_voter_goes_after_its_successor_votes_and_the_leader_goes_last() {
    let mut trial = RosterTrial::of(6, 3);
    trial.leave(&["n1", "n2", "n3"]);
    assert_eq!(
        trial.all_steps(),
        "learn 4, vote 4, remove 2, learn 5, vote 5, remove 3, learn 6, vote 6, hand over, remove 1"
    );
}

#[test]
fn no_voter_goes_if_the_others_would_lack_a_majority() {
    let mut trial = RosterTrial::of(3, 3);
    trial.leave(&["n3"]);
    let heard = trial.heard.clone();
    trial.silence("n2", Duration::ZERO);
    assert_eq!(trial.all_steps(), "");
    trial.heard = heard;
    assert_eq!(trial.all_steps(), "remove 3");
}

#[test]
fn one_other_voter_confirms_a_leader_only_among_up_to_three() {
    let witnesses = |voters| RosterTrial::of(6, voters).roster.witnesses_of(1);
    assert_eq!(
        [1, 2, 3, 4].map(witnesses),
        [vec![], vec![2], vec![2, 3], vec![]]
    );
}

#[test]
fn a_later_generation_supersedes_any_roster_of_its_shard() {
    let roster = |shard, generation, since| ShardRoster {
        shard,
        generation,
        since,
        ..RosterTrial::of(3, 3).roster
    };
    assert!(roster(1, 0, 8).supersedes(&roster(1, 0, 7)));
    assert!(roster(1, 1, 2).supersedes(&roster(1, 0, 7)));
    assert!(!roster(1, 0, 7).supersedes(&roster(1, 0, 7)));
    assert!(!roster(2, 1, 8).supersedes(&roster(1, 0, 7)));
}
