//! Gathers the keys of one request that arrive together, for one coordinator.

use actix::Actor;

use crate::actors::requests::coordinator::{CHUNK_KEYS, KeyOperation, RequestCoordinator};
use crate::actors::requests::request::Options;
use crate::wire::trace::TraceId;

/// What the operations of one request, or of one pipeline, have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChunkOrigin {
    Connection(u64),
    Trace(TraceId),
}

impl ChunkOrigin {
    pub(super) fn of(options: &Options) -> Self {
        (options.connection).map_or(Self::Trace(options.trace), Self::Connection)
    }
}

/// A coordinator that is not started yet.
pub(super) struct OpenChunk<K>(Option<(ChunkOrigin, RequestCoordinator<K>)>);

impl<K: KeyOperation> OpenChunk<K> {
    pub(super) fn new() -> Self {
        Self(None)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Adds a key. The earlier ones start if they are of another request, or fill a chunk.
    pub(super) fn push(&mut self, origin: ChunkOrigin, key: Box<K>) {
        if let Some((own, RequestCoordinator(keys))) = &mut self.0
            && *own == origin
            && keys.len() < CHUNK_KEYS
        {
            return keys.push(key);
        }
        self.start();
        self.0 = Some((origin, RequestCoordinator(vec![key])));
    }

    pub(super) fn start(&mut self) {
        if let Some((_, coordinator)) = self.0.take() {
            coordinator.start();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::pending;
    use std::rc::Rc;
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;
    use tokio::task::{Id, id};
    use tokio::time::{advance, sleep};

    use super::*;
    use crate::actors::requests::calls::{CallLimit, PendingCalls};
    use crate::testing::fake::{in_time, settle};

    type Ends = Rc<RefCell<Vec<(&'static str, Id)>>>;

    /// An operation with one call. It notes how that ends, and in which coordinator.
    struct OneCall(PendingCalls<&'static str>, Ends);

    impl KeyOperation for OneCall {
        type Event = &'static str;

        fn begin(&mut self) {}

        fn calls(&mut self) -> &mut PendingCalls<&'static str> {
            &mut self.0
        }

        fn handle(&mut self, event: &'static str) {
            self.1.borrow_mut().push((event, id()));
        }

        fn is_done(&self) -> bool {
            self.0.is_empty()
        }
    }

    #[expect(clippy::unnecessary_box_returns, reason = "a chunk takes boxes")]
    fn call(ends: &Ends, millis: u64, reply: impl Future + 'static) -> Box<OneCall> {
        let (mut calls, mut limit) = (
            PendingCalls::new(),
            CallLimit::new(in_time(millis), || "late"),
        );
        limit.has_grace = true;
        calls.add_limited(limit, Box::pin(reply.map(|_| "replied")));
        Box::new(OneCall(calls, ends.clone()))
    }

    fn events(ends: &Ends) -> Vec<&'static str> {
        ends.take().into_iter().map(|end| end.0).collect()
    }

    #[actix::test]
    async fn the_keys_of_one_request_share_coordinators_and_other_requests_get_their_own() {
        let (ends, mut chunk) = (Ends::default(), OpenChunk::new());
        for connection in [1; CHUNK_KEYS + 2].into_iter().chain([2, 3]) {
            chunk.push(
                ChunkOrigin::Connection(connection),
                call(&ends, 9000, async {}),
            );
        }
        chunk.start();
        settle().await;
        let sizes: Vec<_> = ends
            .take()
            .chunk_by(|a, b| a.1 == b.1)
            .map(<[_]>::len)
            .collect();
        assert_eq!(sizes, [CHUNK_KEYS, 2, 1, 1]);
    }

    #[actix::test]
    async fn p6_each_key_of_a_chunk_ends_at_its_own_reply_or_its_own_deadline() {
        tokio::time::pause();
        let (ends, mut chunk) = (Ends::default(), OpenChunk::new());
        let (origin, ms) = (ChunkOrigin::Connection(1), Duration::from_millis);
        chunk.push(origin, call(&ends, 3000, pending::<()>()));
        chunk.push(origin, call(&ends, 100, pending::<()>()));
        chunk.push(origin, call(&ends, 3000, sleep(ms(1000))));
        chunk.start();
        for (quiet, event) in [(90, "late"), (880, "replied"), (1980, "late")] {
            sleep(ms(quiet)).await;
            assert!(events(&ends).is_empty());
            sleep(ms(20)).await;
            assert_eq!(events(&ends), [event]);
        }
    }

    #[actix::test]
    async fn after_a_pause_of_the_process_a_reply_is_still_read_but_not_for_long() {
        tokio::time::pause();
        let (ends, (replica, reply)) = (Ends::default(), oneshot::channel());
        RequestCoordinator(vec![
            call(&ends, 100, reply),
            call(&ends, 100, pending::<()>()),
        ])
        .start();
        settle().await;
        advance(Duration::from_secs(5)).await;
        settle().await;
        replica.send(()).unwrap();
        sleep(Duration::from_millis(200)).await;
        assert_eq!(events(&ends), ["replied", "late"]);
    }
}
