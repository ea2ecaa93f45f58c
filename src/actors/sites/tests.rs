//! The actor of the links on a site of one node. The test is the other site.

use std::time::Duration;

use actix::{Actor, Addr, Context, Handler};
use bytes::Bytes;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout};

use super::keeper::{GetSites, SiteKeeper};
use super::link::SiteLink;
use crate::actors::requests::request::{AskHome, AwaitSites};
use crate::actors::ring::lifecycle::ProposeChange;
use crate::actors::view::site_board::SiteEntrance;
use crate::dynamo::coordinator::{Applied, Failure};
use crate::dynamo::fixture::id;
use crate::dynamo::membership::promise::Loss;
use crate::dynamo::record::{EntryTotals, State};
use crate::dynamo::ring::Change;
use crate::dynamo::sites::{
    Envelope, LinkRefusal, Linking, SharedPrefixes, SiteChange, SiteRefusal, SiteStage,
};
use crate::testing::fake::{key, large_set, state};
use crate::testing::fake_node::{Call, FakeNode, PATIENCE, Wire, proof, ring_of};
use crate::wire::home::{HomeAnswer, HomeCall};
use crate::wire::site::{OwnerQuestion, SITE_PATH, SiteAnswer, SiteCall, SiteQuestion, SiteReply};
use crate::wire::state::{decode_state_or_excerpt, encode_context, encode_state};

/// Takes the place of the lifecycle, and tells the test each proposed change.
struct ProposalRecorder(UnboundedSender<Change>);

impl Actor for ProposalRecorder {
    type Context = Context<Self>;
}

impl Handler<ProposeChange> for ProposalRecorder {
    type Result = Result<u64, Loss>;

    fn handle(&mut self, proposal: ProposeChange, _: &mut Context<Self>) -> Self::Result {
        drop(self.0.send(proposal.change));
        Ok(proposal.epoch)
    }
}

/// The site `eu`, which shares `s/` with the test's site `us`.
struct LinkedSite {
    node: FakeNode,
    keeper: Addr<SiteKeeper>,
    linking: Linking,
    proposed: UnboundedReceiver<Change>,
    wire: Wire,
    /// The floor that `us` has for `eu`.
    floor: u64,
}

impl LinkedSite {
    /// The node holds these records, and has not noted them for sending.
    async fn start(records: &[(&str, State)]) -> Self {
        let (node, wire) = (FakeNode::new("a"), Wire::new().await);
        let create = SiteChange::Create(id("eu"), SharedPrefixes::new(vec!["s/".to_owned()]));
        let add = SiteChange::Add(id("us"), vec![wire.address.clone()]);
        let linking = add.after(Some(&create.after(None).unwrap())).unwrap();
        let mut ring = ring_of(&[("a", "127.0.0.1:1")], &["a"], None);
        ring.membership.linking = Some(linking.clone().into());
        node.install(ring).await;
        for (name, state) in records {
            node.write(&key(name), state).await;
        }
        let (identity, address) = (proof(), "127.0.0.1:2".to_owned());
        node.records.sites().lock().entrance = Some(SiteEntrance { identity, address });
        let (sender, proposed) = unbounded_channel();
        let recorder = ProposalRecorder(sender).start().recipient();
        let keeper = SiteKeeper::new(node.context(), recorder).start();
        Self {
            node,
            keeper,
            linking,
            proposed,
            wire,
            floor: 0,
        }
    }

    /// A site whose link is up.
    async fn greeted() -> Self {
        let mut site = Self::start(&[]).await;
        let (keeper, deadline) = (site.keeper.clone(), Instant::now() + PATIENCE);
        let reached = keeper.send(AwaitSites { sites: 1, deadline });
        assert_eq!(site.while_greeting(reached).await.unwrap(), 1);
        site
    }

    async fn change(&self, name: &str, state: &State) {
        self.node.write(&key(name), state).await;
        self.node.records.sites().note(&self.linking, &key(name));
    }

    fn answer(&self, call: Call, answer: SiteAnswer) {
        self.reply(call, Ok(answer));
    }

    fn reply(&self, call: Call, answer: Result<SiteAnswer, LinkRefusal>) {
        let envelope = Envelope {
            from: id("us"),
            to: id("eu"),
            floor: self.floor,
            ..self.linking.start.envelope(&self.linking, &id("us"))
        };
        let reply = SiteReply(Some(envelope), answer);
        call.answer(200, rmp_serde::to_vec_named(&reply).unwrap());
    }

    /// The next question that is no greeting.
    async fn question(&mut self) -> (SiteQuestion, Call) {
        loop {
            let call = self.wire.call(SITE_PATH).await;
            let SiteCall(_, question) = rmp_serde::from_slice(&call.body).unwrap();
            let SiteQuestion::Hello = question else {
                return (question, call);
            };
            let (addresses, rules) = Default::default();
            self.answer(
                call,
                SiteAnswer::Hello {
                    addresses,
                    time: None,
                    rules,
                },
            );
        }
    }

    /// Awaits something, and expects only greetings meanwhile.
    async fn while_greeting<T>(&mut self, awaited: impl Future<Output = T>) -> T {
        tokio::select! {
            result = timeout(PATIENCE, awaited) => result.unwrap(),
            (question, _) = self.question() => panic!("{question:?}"),
        }
    }

    /// The only state of the next merge. Comparisons find no difference.
    async fn merge(&mut self) -> ((Bytes, Bytes), Call) {
        loop {
            let (question, call) = self.question().await;
            let SiteQuestion::Merge(mut states) = question else {
                self.answer(call, SiteAnswer::Roots(Vec::new(), Vec::new()));
                continue;
            };
            assert_eq!(states.len(), 1);
            return (states.remove(0), call);
        }
    }

    /// Waits for the next call that asks for contexts. Until then, answers each comparison with no difference.
    async fn contexts(&mut self) -> Call {
        loop {
            let (question, call) = self.question().await;
            if let SiteQuestion::Contexts(_) = question {
                return call;
            }
            assert!(matches!(question, SiteQuestion::Roots(_)), "{question:?}");
            self.answer(call, SiteAnswer::Roots(Vec::new(), Vec::new()));
        }
    }

    /// Answers the next merge call, and returns the number of set members that the call has carried.
    async fn members(&mut self, failed: Vec<usize>) -> usize {
        let ((_, sent), call) = self.merge().await;
        self.answer(call, SiteAnswer::Differing(failed));
        let sent = decode_state_or_excerpt(&sent).unwrap();
        sent.entries.named().0.len()
    }

    fn ask_home(&self) -> impl Future<Output = Failure> + use<> {
        let (call, deadline) = (HomeCall::default(), Instant::now() + PATIENCE);
        let asked = self.keeper.send(AskHome {
            home: id("us"),
            call,
            deadline,
        });
        async { HomeAnswer::of_write(asked.await.unwrap()).unwrap_err() }
    }
}

#[actix::test]
async fn p17_a_shared_change_is_sent_until_it_is_merged_and_only_then_counts_for_a_wait() {
    let mut site = LinkedSite::greeted().await;
    site.change("private", &state(&[1])).await;
    site.change("s/k", &state(&[2])).await;
    for (failed, reached) in [(vec![0], 0), (vec![], 1)] {
        let (sent, call) = site.merge().await;
        assert_eq!(sent, ("s/k".into(), encode_state(&state(&[2]))));
        assert_eq!(
            site.keeper.send(GetSites(true)).await.unwrap().sites[0].backlog,
            1
        );
        site.answer(call, SiteAnswer::Differing(failed));
        let time = if reached == 0 {
            Duration::from_millis(50)
        } else {
            PATIENCE
        };
        let wait = AwaitSites {
            sites: 1,
            deadline: Instant::now() + time,
        };
        assert_eq!(site.keeper.send(wait).await.unwrap(), reached);
    }
}

/// A site that has just added the last member to a set of 301 members, and has no guessed base for that set.
async fn with_added_member() -> LinkedSite {
    let site = LinkedSite::greeted().await;
    site.node.write(&key("s/set"), &large_set(300)).await;
    let set = large_set(301);
    let items = &set.entries.items;
    let added = set.excerpt(&EntryTotals::of(items), vec!["0301".into()], items.iter());
    let added = added.based_on(large_set(300).context);
    site.change("s/set", &added).await;
    site
}

#[actix::test]
async fn a_large_set_travels_from_the_base_that_the_site_names_and_whole_if_that_fails() {
    let mut site = with_added_member().await;
    let call = site.contexts().await;
    let base = encode_context(&large_set(300).context);
    site.answer(call, SiteAnswer::Contexts(vec![base]));
    assert_eq!(site.members(vec![0]).await, 1);
    assert_eq!(site.members(Vec::new()).await, 301);
}

#[actix::test]
async fn p17_a_comparison_sends_the_shared_record_that_no_outbox_has_noted() {
    let mut site = LinkedSite::start(&[("private", state(&[1])), ("s/k", state(&[2]))]).await;
    let (question, call) = site.question().await;
    let partition = key("s/k").hash().partition().number();
    assert!(
        matches!(question, SiteQuestion::Roots(roots) if roots.len() == 1 && roots[0].0 == partition)
    );
    site.answer(call, SiteAnswer::Roots(vec![partition], Vec::new()));
    let (question, call) = site.question().await;
    assert!(matches!(question, SiteQuestion::Owner(_, OwnerQuestion::Leaves(it)) if it.len() == 1));
    site.answer(call, SiteAnswer::Differing(vec![0]));
    let (question, call) = site.question().await;
    assert_eq!(question.keys(), ["s/k"]);
    site.answer(call, SiteAnswer::Differing(vec![0]));
    assert_eq!(
        site.keeper.send(GetSites(true)).await.unwrap().sites[0].lag_ms,
        None
    );
    assert_eq!(
        site.merge().await.0,
        ("s/k".into(), encode_state(&state(&[2])))
    );
}

#[actix::test]
async fn p6_a_write_for_a_home_is_in_doubt_only_if_it_was_sent() {
    let mut site = LinkedSite::greeted().await;
    let asked = site.ask_home();
    let (question, call) = site.question().await;
    assert!(matches!(question, SiteQuestion::Home(_)));
    drop(call);
    assert_eq!(asked.await.applied(), Applied::Unknown);
    let refused = site.ask_home().await;
    assert!(
        matches!(refused, Failure::Site(SiteRefusal::HomeAway(_))),
        "{refused:?}"
    );
}

#[actix::test]
async fn a_call_that_a_floor_has_overtaken_keeps_the_link_and_asks_for_no_rejoin() {
    let mut site = LinkedSite::greeted().await;
    let (link, us) = (SiteLink::new(site.node.context()), id("us"));
    let mark = link.envelope(&us).unwrap().mark;
    for (floor, is_outdated) in [(mark, false), (u64::MAX, true)] {
        let (answer, ()) = tokio::join!(link.ask(&us, SiteQuestion::Progress), async {
            let call = site.question().await.1;
            site.floor = floor;
            site.reply(call, Err(LinkRefusal::Outdated));
        });
        let advice = answer.unwrap_err().to_string();
        assert_eq!(advice.contains("rejoin"), is_outdated, "{advice}");
        assert_eq!(link.board().link(&us, |it| it.is_up()), !is_outdated);
    }
}

#[actix::test]
async fn p17_a_site_that_is_below_its_floor_proposes_to_suspend_itself() {
    let mut site = LinkedSite::start(&[]).await;
    site.floor = u64::MAX;
    let mut proposed = std::mem::replace(&mut site.proposed, unbounded_channel().1);
    let change = site.while_greeting(proposed.recv()).await.unwrap();
    assert!(
        matches!(&change, Change::Link(it) if it.stage == SiteStage::Suspended),
        "{change:?}"
    );
}
