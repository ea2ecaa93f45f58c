//! The part of a request that concerns other sites: the way to its key's home, and the wait until they
//! hold a write.

use actix::{Actor, Addr, Context, Handler, Recipient};
use tokio::time::Instant;

use super::request::{AnswerTo, Applied, AskHome, AwaitSites, Failure, Options, WriteAnswer};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::sites::{KeyUse, SiteName, SiteRefusal};
use crate::wire::home::{HomeAnswer, HomeCall, HomeRequest};

/// The actor of the links, as requests see it.
#[derive(Debug, Clone)]
pub struct OtherSites {
    home: Recipient<AskHome>,
    wait: Recipient<AwaitSites>,
}

/// The other site that runs a request; `None` if this one does.
pub(super) fn home_of(
    view: &View,
    key: &Key,
    usage: KeyUse,
    options: &Options,
) -> Result<Option<SiteName>, SiteRefusal> {
    let linking = view.linking();
    if options.sites > 1 {
        let sharing = linking.filter(|it| it.shares(key.as_bytes()));
        let sites = sharing.ok_or(SiteRefusal::NotShared)?.list.sites.len();
        (options.sites <= sites)
            .then_some(())
            .ok_or(SiteRefusal::TooFewSites(sites))?;
    }
    (view.ring.as_ref()).map_or(Ok(None), |it| Ok(it.route(key.as_bytes(), usage)?.cloned()))
}

impl OtherSites {
    pub fn of<A>(keeper: &Addr<A>) -> Self
    where
        A: Actor<Context = Context<A>> + Handler<AskHome> + Handler<AwaitSites>,
    {
        Self {
            home: keeper.clone().recipient(),
            wait: keeper.clone().recipient(),
        }
    }

    /// Has the home run a request, and passes on what `outcome` makes of its answer.
    pub(super) fn forward<T: 'static>(
        &self,
        (home, request, options): (SiteName, HomeRequest, &Options),
        deadline: Instant,
        outcome: fn(HomeAnswer) -> Result<T, Failure>,
        reply: AnswerTo<T>,
    ) {
        let mut call = HomeCall::new(request, options.trace);
        (call.quorum, call.is_strict, call.sites) = (options.quorum, options.strict, options.sites);
        let asked = self.home.send(AskHome {
            home,
            call,
            deadline,
        });
        actix::spawn(async move {
            let answer = asked
                .await
                .unwrap_or(HomeAnswer::DeadlineExceeded(Applied::Unknown));
            reply.send(outcome(answer));
        });
    }

    /// Delays a successful answer until so many sites hold the write.
    pub(super) fn after(
        &self,
        sites: usize,
        deadline: Instant,
        reply: AnswerTo<WriteAnswer>,
    ) -> AnswerTo<WriteAnswer> {
        let (wait, sites) = (self.wait.clone(), sites - 1);
        AnswerTo::new(move |answer: Result<WriteAnswer, _>, waits| {
            let acks = match &answer {
                Ok(written) => written.acks,
                Err(_) => return reply.send_with(answer, waits),
            };
            // The wait may skip one member, and a fallback does not send its hints to other sites.
            if acks.hinted > 0 && acks.home < 2 {
                return reply.send_with(Err(Failure::SitesLate), waits);
            }
            actix::spawn(async move {
                let reached = wait.send(AwaitSites { sites, deadline }).await.unwrap_or(0);
                let answer = if reached >= sites {
                    answer
                } else {
                    Err(Failure::SitesLate)
                };
                reply.send_with(answer, waits);
            });
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::dynamo::quorum::Acks;
    use crate::dynamo::version::Clock;

    /// Links whose sites have every write that an owner has reported.
    struct CurrentLinks;

    impl Actor for CurrentLinks {
        type Context = Context<Self>;
    }

    impl Handler<AwaitSites> for CurrentLinks {
        type Result = usize;

        fn handle(&mut self, wait: AwaitSites, _: &mut Context<Self>) -> usize {
            wait.sites
        }
    }

    impl Handler<AskHome> for CurrentLinks {
        type Result = actix::MessageResult<AskHome>;

        fn handle(&mut self, _: AskHome, _: &mut Context<Self>) -> Self::Result {
            actix::MessageResult(HomeAnswer::SitesLate)
        }
    }

    #[actix::test]
    async fn a_write_that_has_needed_a_fallback_is_not_reported_in_another_site() {
        let sites = OtherSites::of(&CurrentLinks.start());
        for (home, hinted, is_reported) in [(2, 0, true), (2, 1, true), (1, 1, false)] {
            let (sender, answer) = oneshot::channel();
            let written = WriteAnswer {
                clock: Clock::default(),
                siblings: 1,
                wraps: false,
                tag: None,
                state: bytes::Bytes::new(),
                returned: Vec::new(),
                acks: Acks {
                    home,
                    hinted,
                    incoming: None,
                },
            };
            sites
                .after(2, Instant::now(), sender.into())
                .send(Ok(written));
            assert_eq!(
                answer.await.unwrap().is_ok(),
                is_reported,
                "{home}, {hinted}"
            );
        }
    }
}
