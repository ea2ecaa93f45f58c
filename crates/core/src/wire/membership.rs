//! The call that decides the ring of an epoch, in both phases of Paxos.

use serde::{Deserialize, Serialize};

use crate::dynamo::membership::promise::{Ballot, Proposal};

/// Asks a member for its vote on a change of the ring: to promise, and then to accept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteCall {
    /// The epoch to decide.
    pub epoch: u64,
    /// The rank of the attempt.
    pub ballot: Ballot,
    /// The proposal to predict or accept.
    pub proposal: Proposal,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, member};
    use crate::dynamo::membership::promise::{AcceptReply, Accepted, PredictReply};
    use crate::dynamo::ring::{Change, RingHash};
    use crate::wire::state::tests::golden;

    /// As nodes of version 0.1.0 agree on a ring.
    #[test]
    fn the_messages_of_a_promise_are_still_read_and_written() {
        let ballot = Ballot {
            round: 3,
            proposer: id("n2"),
        };
        let proposal = Proposal {
            change: Change::Join(member("n5")),
            hash: RingHash(0x0102_0304_0506_0708),
        };
        let predict = VoteCall {
            epoch: 6,
            ballot: ballot.clone(),
            proposal: proposal.clone(),
        };
        let accept = VoteCall {
            epoch: 6,
            ballot: ballot.clone(),
            proposal: proposal.clone(),
        };
        let promised = PredictReply::Promised {
            hash: proposal.hash,
            accepted: Some(Accepted { ballot, proposal }),
        };
        let all = (predict, promised, accept, AcceptReply::Accepted);
        let bytes = golden(include_str!("../../../../tests/golden/promise-v1.hex"));
        assert_eq!(rmp_serde::to_vec_named(&all).unwrap(), bytes);
        let read: (VoteCall, PredictReply, VoteCall, AcceptReply) =
            rmp_serde::from_slice(&bytes).unwrap();
        assert_eq!(read, all);
    }
}
