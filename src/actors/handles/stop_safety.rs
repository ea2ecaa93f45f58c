//! The rule that says whether a node may be stopped now.

use serde::Serialize;

use super::cluster_query::Answers;
use crate::dynamo::membership::lifecycle::NodeState;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::text::counted;
use crate::verdict::Freshness;
use crate::wire::figures::Figures;

/// Whether one node may be stopped now, and the reasons if not.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct StopSafety {
    pub safe: bool,
    /// Why it is not safe.
    pub reasons: Vec<String>,
    /// Whether the stop may become safe by waiting. This is false if the ring has too few owners.
    pub may_pass: bool,
}

impl StopSafety {
    /// Decides whether the node `me` may be stopped, given the members' `answers`. `quorum` is the larger one of R and
    /// W. The state of `me` itself does not count, since that node is about to stop.
    pub fn of(me: &NodeId, ring: &Ring, quorum: usize, answers: &Answers<Figures>) -> Self {
        // A member that is marked down may answer, but it takes no part in quorums.
        let mut answers = answers.clone();
        for (id, figures) in &mut answers {
            figures.take_if(|_| id != me && ring.is_down(id));
        }
        let judged = answers.iter().zip(Freshness::of_all(&answers));
        let others = judged.filter(|((id, _), _)| id != me);
        let mut reasons: Vec<String> = others
            .filter_map(|((id, figures), freshness)| {
                let is_starting = |it: &&Figures| {
                    [NodeState::New, NodeState::Pending]
                        .iter()
                        .any(|state| state.to_string() == it.state)
                };
                match (freshness, figures.as_ref().filter(is_starting)) {
                    (Freshness::Unknown, _) if ring.is_down(id) => {
                        Some(format!("{id} is marked down"))
                    }
                    (Freshness::Unknown, _) => Some(format!("{id} is away")),
                    _ if figures.as_ref().is_some_and(|it| it.stopping) => {
                        Some(format!("{id} is stopping"))
                    }
                    (_, Some(figures)) => Some(format!("{id} is {}", figures.state)),
                    (Freshness::Behind { .. }, None) => Some(format!("{id} is still catching up")),
                    (Freshness::Current, None) => None,
                }
            })
            .collect();
        let short = |is_up: &dyn Fn(&NodeId) -> bool| {
            let is_short = |owners: &Vec<NodeId>| {
                let left = owners.iter().filter(|id| *id != me && is_up(id)).count();
                owners.contains(me) && left < quorum.min(owners.len())
            };
            let rows = ring.placements.iter();
            rows.filter(|row| is_short(&row.owners) || row.incoming.iter().any(is_short))
                .count()
        };
        let now = short(&|id| answers.iter().any(|it| it.0 == *id && it.1.is_some()));
        if now > 0 {
            let partitions = counted(now, "partition");
            reasons.push(format!(
                "without {me}, {partitions} would lack a quorum of owners"
            ));
        }
        let shard_may_pass = judge_shard(me, &answers, &mut reasons);
        Self {
            safe: reasons.is_empty(),
            reasons,
            may_pass: short(&|_| true) == 0 && shard_may_pass,
        }
    }
}

/// Adds the reasons why the shard needs this node. Returns false if it has too few replicas to do without any.
fn judge_shard(me: &NodeId, answers: &Answers<Figures>, reasons: &mut Vec<String>) -> bool {
    let replicas = || {
        answers
            .iter()
            .filter_map(|(id, it)| Some((id, it.as_ref()?.shard.as_ref()?)))
    };
    let Some((_, own)) = replicas().find(|(id, own)| *id == me && own.is_voter()) else {
        return true;
    };
    let others = || replicas().filter(|(id, _)| *id != me);
    let behind = others().filter(|(_, it)| it.is_behind());
    reasons
        .extend(behind.map(|(id, _)| format!("the shard's replica on {id} is still catching up")));
    let current = others().filter(|(_, it)| it.is_voter() && !it.is_behind());
    if 2 * current.count() <= own.voters.len() {
        reasons.push(format!(
            "without {me}, the shard would lack a majority of its voters"
        ));
    }
    own.voters.len() + own.learners.len() > 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, ring};
    use crate::wire::figures::HintFigures;
    use crate::wire::shard_figures::{ReplicaFigures, ShardRole};

    /// Judges whether node `a` may stop, when there is a hint for node `behind` and node `away` does not answer.
    fn judged(names: &[&str], away: &str, behind: &str) -> (String, bool) {
        let hint = HintFigures {
            count: 1,
            ..HintFigures::default()
        };
        let figures = Figures {
            state: "READY".to_owned(),
            hints: [(behind.to_owned(), hint)].into(),
            ..Figures::default()
        };
        let answer = |name: &&str| (id(name), (*name != away).then(|| figures.clone()));
        let answers = names.iter().map(answer).collect();
        let safety = StopSafety::of(&id("a"), &ring(names), 2, &answers);
        assert_eq!(safety.safe, safety.reasons.is_empty());
        (safety.reasons.join("; "), safety.may_pass)
    }

    #[test]
    fn a_voter_may_stop_only_if_a_majority_of_the_shard_is_current_without_it() {
        let names = ["a", "b", "c", "d"];
        let judged = |roles: [ShardRole; 4]| {
            let answer = |(name, role)| {
                let shard = ReplicaFigures {
                    role,
                    voters: names[..3].iter().map(|it| id(it)).collect(),
                    ..ReplicaFigures::default()
                };
                let figures = Figures {
                    state: "READY".to_owned(),
                    shard: Some(shard),
                    ..Figures::default()
                };
                (id(name), Some(figures))
            };
            let answers = names.into_iter().zip(roles).map(answer).collect();
            StopSafety::of(&id("a"), &ring(&names), 2, &answers)
                .reasons
                .join("; ")
        };
        let [voter, learner, none] = [ShardRole::Voter, ShardRole::Learner, ShardRole::None];
        let short = "without a, the shard would lack a majority of its voters";
        assert_eq!(judged([voter, voter, voter, none]), "");
        assert_eq!(judged([voter, voter, none, none]), short);
        assert_eq!(judged([none, voter, voter, learner]), "");
        let behind = format!("the shard's replica on c is still catching up; {short}");
        assert_eq!(judged([voter, voter, learner, none]), behind);
    }

    #[test]
    fn a_node_may_stop_if_the_others_are_current_and_enough() {
        const SHORT: &str = "without a, 256 partitions would lack a quorum of owners";
        let three = ["a", "b", "c"];
        assert_eq!(judged(&three, "", ""), (String::new(), true));
        assert_eq!(judged(&three, "", "a"), (String::new(), true));
        assert_eq!(
            judged(&three, "", "c"),
            ("c is still catching up".to_owned(), true)
        );
        assert_eq!(
            judged(&three, "b", ""),
            (format!("b is away; {SHORT}"), true)
        );
        assert_eq!(judged(&three[..2], "", ""), (SHORT.to_owned(), false));
        assert_eq!(judged(&three[..1], "", ""), (SHORT.to_owned(), false));
    }
}
