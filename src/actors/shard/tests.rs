//! What the executors of a shard's nodes see, under faults.

mod group;

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::pending;
use tokio::time::{Instant, timeout};

use self::group::{BeBusy, LostFiles, NAMES, Noted, SLOW_PIECE, ShardGroup};
use super::links::{LeaderLink, LinkPurpose, RaftGreeting};
use super::messages::ToReplica;
use crate::actors::peers::client::PeerClient;
use crate::actors::peers::duplex::MAX_DUPLEX_BYTES;
use crate::dynamo::fixture::id;
use crate::storage::{LogChange, ShardLog};
use crate::testing::fake_node::proof;

const VOTERS: [usize; 3] = [0, 1, 2];

/// Simulated time in which several elections could take place.
const A_WHILE: Duration = Duration::from_secs(10);

#[actix::test]
async fn proposals_reach_every_voter_in_order_and_only_in_their_term() {
    let group = ShardGroup::start(4);
    let (leader, term) = group.leader().await;
    let payloads: Vec<String> = (0..200).map(|number| number.to_string()).collect();
    for payload in &payloads {
        group.runs[leader].propose(term, payload.clone());
        group.runs[leader].propose(term - 1, "of an earlier term");
        group.runs[(leader + 1) % 3].propose(term, "of a follower");
    }
    let payloads: Vec<&str> = payloads.iter().map(String::as_str).collect();
    group.until_all_have(&VOTERS, &payloads).await;
    group.let_pass(A_WHILE).await;
    assert_eq!(group.runs[leader].notes().events.len(), 1 + payloads.len());
    assert_eq!(group.runs[3].notes().events, []);
}

async fn commits_and_confirms(size: usize) {
    let mut group = ShardGroup::start(size);
    let (leader, term) = group.leader().await;
    group.runs[leader].propose(term, "a");
    group.until_all_have(&VOTERS[..size], &["a"]).await;
    group.let_pass(A_WHILE).await;
    let run = &group.runs[leader];
    run.replica.do_send(ToReplica::Confirm { term, round: 7 });
    let events = [
        Noted::Leads(term),
        Noted::Entry("a".into()),
        Noted::Confirmed(7),
    ];
    (group.within(10, "confirmed", || run.notes().events == events)).await;

    group.restart(leader, LostFiles::Nothing, None);
    let (leader, later) = group.leader_of(&VOTERS[..size], 5000).await;
    assert!(later > term && group.runs[leader].entries() == ["a"]);
}

#[actix::test]
async fn one_node_commits_confirms_and_restarts() {
    commits_and_confirms(1).await;
}

#[actix::test]
async fn two_nodes_commit_confirm_and_restart() {
    commits_and_confirms(2).await;
}

#[actix::test]
async fn a_leader_that_is_cut_off_confirms_nothing_and_is_replaced() {
    let group = ShardGroup::start(4);
    let (old, term) = group.leader().await;
    group.runs[old].propose(term, "a");
    group.until_all_have(&[old], &["a"]).await;
    group.cut(old);
    group.runs[old].propose(term, "lost");
    (group.runs[old].replica).do_send(ToReplica::Confirm { term, round: 1 });

    // A split vote takes a second round.
    let (new, later) = group.leader_of(&group.others(old), 3000).await;
    let a = Noted::Entry("a".into());
    assert_eq!(
        group.runs[new].notes().events,
        [a.clone(), Noted::Leads(later)]
    );
    group.runs[new].propose(later, "b");
    group.let_pass(A_WHILE).await;
    assert_eq!(
        group.runs[old].notes().events,
        [Noted::Leads(term), a, Noted::Follows]
    );
    assert_eq!(*group.runs[old].handle.leadership().borrow(), None);
    assert_eq!(group.runs[3].handle.silent(), [id(NAMES[old])]);

    group.heal(old);
    group.until_all_have(&VOTERS, &["a", "b"]).await;
    assert_eq!(group.leader().await, (new, later));
}

#[actix::test]
async fn each_voter_shows_its_latest_term_and_another_member_shows_none() {
    let group = ShardGroup::start(4);
    let (old, term) = group.leader().await;
    group.cut(old);
    let (new, later) = group.leader_of(&group.others(old), 3000).await;
    let shown = |node: usize| group.runs[node].handle.vote().map(|it| it.term);
    assert_eq!([old, new, 3].map(shown), [Some(term), Some(later), None]);
    assert_eq!(shown(3 - old - new), Some(later));
}

#[actix::test]
async fn an_idle_leader_without_a_majority_gives_up() {
    let group = ShardGroup::start(3);
    let (leader, _) = group.leader().await;
    group.cut(leader);
    (group.within(1000, "it follows", || group.runs[leader].leads().is_none())).await;
}

#[actix::test]
async fn a_proposal_without_a_recent_majority_is_refused_at_once() {
    let group = ShardGroup::start(3);
    let (leader, term) = group.leader().await;
    group.cut(leader);
    group.let_pass(Duration::from_millis(600)).await;
    assert_eq!(group.runs[leader].leads(), Some(term));
    group.runs[leader].propose(term, "a");
    (group.within(10, "it follows", || group.runs[leader].leads().is_none())).await;
}

#[actix::test]
async fn after_a_refusal_the_leader_goes_on_once_its_accepted_proposals_are_committed() {
    let group = ShardGroup::start(3);
    let (leader, term) = group.leader().await;
    let run = &group.runs[leader];
    let slow = Bytes::from(vec![1; 4 * SLOW_PIECE]);
    run.propose(term, slow.clone());
    run.propose(term, vec![0; MAX_DUPLEX_BYTES + 1]);
    run.propose(term, "after the refusal");
    group.let_pass(A_WHILE).await;
    let leads = Noted::Leads(term);
    assert!(run.notes().events == [leads.clone(), Noted::Follows, Noted::Entry(slow), leads]);
}

#[actix::test]
async fn an_entry_that_takes_seconds_to_send_causes_no_election() {
    let group = ShardGroup::start(3);
    let (leader, term) = group.leader().await;
    let large = Bytes::from(vec![1; 40 * SLOW_PIECE]);
    let began = Instant::now();
    group.runs[leader].propose(term, large.clone());
    let have_it = || group.runs.iter().all(|run| !run.entries().is_empty());
    group.within(10_000, "all have it", have_it).await;
    assert!(began.elapsed() > Duration::from_secs(2));
    assert!(group.runs[leader].notes().events == [Noted::Leads(term), Noted::Entry(large)]);
}

#[actix::test]
async fn a_log_is_cut_only_when_every_voter_has_it_and_a_restart_follows_the_checkpoint() {
    let mut group = ShardGroup::start(3);
    let (leader, term) = group.leader().await;
    let behind = (leader + 1) % 3;
    group.runs[behind].log.set_full(true);
    let first = ["a"; 30];
    for payload in first {
        group.runs[leader].propose(term, payload);
    }
    let other = (leader + 2) % 3;
    group.until_all_have(&[leader, other], &first).await;
    let run = &group.runs[leader];
    let place = run.notes().place.clone().unwrap();
    let checkpointed = run.log.indexes();
    // A follower needs the entries too, since it may become the leader.
    let up_to_date = [run, &group.runs[other]];
    for run in up_to_date {
        let place = place.clone();
        run.replica.do_send(ToReplica::Checkpointed { place });
    }
    run.propose(term, "b");
    group.let_pass(A_WHILE).await;
    for run in up_to_date {
        assert!(run.log.indexes().start < checkpointed.end - 29);
    }

    group.runs[behind].log.set_full(false);
    group.let_pass(A_WHILE).await;
    assert_eq!(run.log.indexes().start, checkpointed.end);
    assert_eq!(group.runs[behind].log.indexes().start, 0);

    group.restart(leader, LostFiles::Nothing, Some(place));
    group.restart(behind, LostFiles::Nothing, None);
    group.until_all_have(&[leader], &["b"]).await;
    (group.until_all_have(&[behind], &[&first[..], &["b"]].concat())).await;
}

#[actix::test]
async fn a_log_that_ends_before_its_checkpoint_ends_the_node() {
    let mut group = ShardGroup::start(1);
    group.leader().await;
    let place = group.runs[0].notes().place.clone();
    let mut log = group.runs[0].log.clone();
    log.write(&[LogChange::Truncate(1)]).unwrap();
    group.restart(0, LostFiles::Nothing, place);
    let has_ended = || !group.fatal.lock().unwrap().is_empty();
    group.within(1000, "it ends", has_ended).await;
    assert!(group.fatal.lock().unwrap()[0].contains("synced entries are lost"));
}

/// The entry is only on the leader, which is gone, and on the node that loses its files.
async fn elects_nobody_after_a_loss(lost: LostFiles) {
    let mut group = ShardGroup::start(3);
    let (leader, term) = group.leader().await;
    let [behind, emptied] = [1, 2].map(|step| (leader + step) % 3);
    group.cut(behind);
    group.runs[leader].propose(term, "a");
    group.until_all_have(&[leader], &["a"]).await;
    group.cut(leader);
    group.restart(emptied, lost, None);
    // It forgets what the other node had synced, which would show the loss too.
    group.restart(behind, LostFiles::Nothing, None);
    group.let_pass(A_WHILE).await;
    assert_eq!(group.runs[behind].notes().events, []);
    assert_eq!(group.runs[behind].handle.silent().len(), 2);
    assert_eq!(group.runs[emptied].log.indexes(), 0..0);

    group.heal(leader);
    group.leader().await;
    group.until_all_have(&VOTERS, &["a"]).await;
}

#[actix::test]
async fn a_node_that_has_lost_its_shard_cannot_elect() {
    elects_nobody_after_a_loss(LostFiles::Shard).await;
}

#[actix::test]
async fn a_node_with_an_empty_disk_cannot_elect() {
    elects_nobody_after_a_loss(LostFiles::All).await;
}

/// The entry is only on the leader, which can reach only the node that is rolled back, and on that node.
#[actix::test]
async fn a_node_that_has_lost_an_acknowledged_entry_takes_a_new_id() {
    let mut group = ShardGroup::start(3);
    let (leader, term) = group.leader().await;
    let [behind, rolled_back] = [1, 2].map(|step| (leader + step) % 3);
    let former = group.runs[rolled_back].handle.vote().unwrap().replica;
    let end = group.runs[rolled_back].log.indexes().end;
    group.cut(behind);
    group.runs[leader].propose(term, "a");
    group.until_all_have(&[leader], &["a"]).await;
    let mut log = group.runs[rolled_back].log.clone();
    log.write(&[LogChange::Truncate(end)]).unwrap();
    group.restart(rolled_back, LostFiles::Nothing, None);
    group.let_pass(A_WHILE).await;
    group.cut(leader);
    group.heal(behind);
    group.let_pass(A_WHILE).await;
    assert_eq!(group.runs[behind].notes().events, []);

    group.heal(leader);
    group.leader().await;
    group.until_all_have(&VOTERS, &["a"]).await;
    assert_ne!(
        group.runs[rolled_back].handle.vote().unwrap().replica,
        former
    );
}

#[actix::test]
async fn a_restarted_replica_votes_only_when_the_other_voters_have_had_time_to_check_it() {
    let mut group = ShardGroup::start(3);
    let (leader, _) = group.leader().await;
    let [other, restarted] = [1, 2].map(|step| (leader + step) % 3);
    group.cut(leader);
    group.cut(restarted);
    group.let_pass(A_WHILE).await;
    let term = group.runs[restarted].handle.vote();
    group.restart(restarted, LostFiles::Nothing, None);
    group.let_pass(Duration::from_millis(750)).await;
    assert_eq!(group.runs[restarted].handle.vote(), term);
    group.leader_of(&[other, restarted], 3000).await;
}

/// The leader's first entry of a change stays uncommitted, since no other voter can store it.
#[actix::test]
async fn no_single_vote_confirms_a_leader_while_its_roster_changes() {
    let mut group = ShardGroup::start(3);
    let (leader, term) = group.leader().await;
    let [witness, emptied] = [1, 2].map(|step| (leader + step) % 3);
    let vote = group.runs[witness].handle.vote().unwrap();
    assert!(group.runs[leader].handle.is_majority_with(vote, term));
    group.runs[witness].log.set_full(true);
    let end = group.runs[leader].log.indexes().end;
    group.restart(emptied, LostFiles::Shard, None);
    let run = &group.runs[leader];
    group
        .within(3000, "a change begins", || run.log.indexes().end > end)
        .await;
    assert_eq!(run.leads(), Some(term));
    assert!(!run.handle.is_majority_with(vote, term));
}

#[actix::test]
async fn a_single_node_that_has_lost_its_shard_founds_no_second_one() {
    let mut group = ShardGroup::start(1);
    group.leader().await;
    group.restart(0, LostFiles::Shard, None);
    group.let_pass(A_WHILE).await;
    assert_eq!(group.runs[0].notes().events, []);
    assert_eq!(group.runs[0].handle.silent(), [id("n1")]);
}

#[actix::test]
async fn a_replica_answers_only_links_to_its_own_id_and_shard() {
    let group = ShardGroup::start(2);
    group.leader().await;
    let [shard, replica] = [0, 1].map(|node| group.runs[node].handle.vote().unwrap().replica);
    for (shard, generation, to, lasts) in [
        (shard, 0, replica, true),
        (shard, 0, shard, false),
        (shard, 1, replica, false),
        (replica, 0, replica, false),
    ] {
        let greeting = RaftGreeting {
            shard,
            generation,
            to,
            ..RaftGreeting::default()
        };
        let link = (group.runs[0].dial)(id("n2"), None, LinkPurpose::Raft(greeting));
        let link = link.await.unwrap();
        let ended = timeout(A_WHILE, link.run(&mut pending(), &mut drop)).await;
        assert_eq!(ended.is_err(), lasts, "{greeting:?}");
    }
}

#[actix::test]
async fn a_stopping_leader_hands_over_at_once_and_goes_on_following() {
    let group = ShardGroup::start(4);
    let (old, term) = group.leader().await;
    let began = Instant::now();
    group.runs[old].propose(term, "a");
    group.runs[old].handle.hand_over().await;
    let (new, later) = group.leader_of(&[0, 1, 2, 3], 10).await;
    assert!(new != old && began.elapsed() < Duration::from_millis(50));
    group.runs[new].propose(later, "b");
    group.until_all_have(&VOTERS, &["a", "b"]).await;
}

#[actix::test]
async fn a_vote_counts_only_once_it_is_synced() {
    let group = ShardGroup::start(3);
    let (old, _) = group.leader().await;
    let [candidate, full] = [1, 2].map(|step| &group.runs[(old + step) % 3]);
    let before = candidate.log.indexes();
    full.log.set_full(true);
    group.cut(old);
    group.let_pass(A_WHILE).await;
    // An elected leader would have appended its blank entry.
    assert_eq!(candidate.log.indexes(), before);
    full.log.set_full(false);
    group.leader_of(&group.others(old), 5000).await;
}

#[actix::test]
async fn a_stopping_leader_without_a_successor_goes_on_leading() {
    let group = ShardGroup::start(1);
    let (_, term) = group.leader().await;
    group.runs[0].handle.hand_over().await;
    group.runs[0].propose(term, "a");
    group.until_all_have(&[0], &["a"]).await;
}

#[actix::test]
async fn a_leader_whose_disk_is_full_commits_nothing_unsynced_and_gives_up() {
    let group = ShardGroup::start(3);
    let (old, term) = group.leader().await;
    group.runs[old].log.set_full(true);
    group.runs[old].propose(term, "a");
    group.leader_of(&group.others(old), 2000).await;
    assert_eq!(
        group.runs[old].notes().events,
        [Noted::Leads(term), Noted::Follows]
    );
    assert_ne!(group.leader().await.0, old);
    group.runs[old].log.set_full(false);
    group.until_all_have(&VOTERS, &["a"]).await;
}

#[actix::test]
async fn a_leader_outlasts_a_long_script_but_not_a_hanging_executor() {
    let group = ShardGroup::start(3);
    let (old, term) = group.leader().await;
    group.runs[old]
        .executor
        .do_send(BeBusy(Duration::from_secs(6)));
    group.let_pass(A_WHILE).await;
    assert_eq!(group.runs[old].notes().events, [Noted::Leads(term)]);
    group.runs[old].executor.do_send(BeBusy(A_WHILE * 100));
    group.leader_of(&group.others(old), 10_000).await;
}

#[actix::test]
async fn the_leader_learns_at_once_that_the_disk_of_a_follower_is_full_and_that_it_has_space_again()
{
    let group = ShardGroup::start(3);
    let (leader, _) = group.leader().await;
    let follower = &group.runs[group.others(leader)[0]];
    for is_full in [true, false] {
        follower.replica.do_send(ToReplica::DiskFull(is_full));
        let is_known = || group.runs[leader].handle.is_full() == is_full;
        group.within(10, "reported", is_known).await;
    }
}

#[actix::test]
async fn a_callers_link_carries_messages_in_order_until_either_end_goes() {
    let group = ShardGroup::start(2);
    group.leader().await;
    let remote = async || {
        let duplex = (group.runs[1].dial)(id("n1"), None, LinkPurpose::Caller).await;
        LeaderLink::over(duplex.unwrap())
    };
    let peers = PeerClient::new(proof());
    let local = group.runs[0].handle.connect(&peers, &id("n1")).await;
    let open_links = || group.runs[0].notes().callers.len();
    for mut link in [local.unwrap(), remote().await] {
        link.requests.send("a".into());
        link.requests.send("b".into());
        group.let_pass(A_WHILE).await;
        assert_eq!(link.replies.recv().await.unwrap(), "a");
        assert_eq!(link.replies.recv().await.unwrap(), "b");
    }
    group.within(10, "closed", || open_links() == 0).await;

    let link = remote().await;
    group.within(10, "opened", || open_links() == 1).await;
    group.cut(1);
    let is_broken = || open_links() == 0 && link.replies.is_closed();
    group.within(1300, "broken at both ends", is_broken).await;
}
