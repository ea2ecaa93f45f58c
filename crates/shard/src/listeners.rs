//! Answers the queries for notices. The leader records notices only while there are such queries.

use std::time::Duration;

use crate::effect::encoded;
use crate::notices::{NoticeLog, NoticePage, NoticeQuery};
use crate::request::RunningRequest;
use crate::state::ShardState;
use crate::turns::OpenTurn;
use crate::waiters::AnswerAddress;

/// How long a query waits for a notice. Its empty answer then shows that the leader is still there.
pub const NOTICE_WAIT: Duration = Duration::from_secs(2);

/// The leader records notices for this long after the latest query.
const RECORD_TIME: Duration = Duration::from_secs(30);

/// The queries that wait for a notice.
#[derive(Default)]
pub(crate) struct NoticeListeners(Vec<NoticeListener>);

struct NoticeListener {
    address: AnswerAddress,
    query: NoticeQuery,
    deadline: Duration,
}

impl RunningRequest {
    pub(crate) fn notice_page(&mut self, query: &NoticeQuery) -> NoticePage {
        self.state.notice_page(query, self.around.elapsed())
    }
}

impl ShardState {
    /// Answers a query between two requests. It starts the recording, or prolongs it.
    fn notice_page(&mut self, query: &NoticeQuery, now: Duration) -> NoticePage {
        let writes = self.data.totals.writes;
        let log = self.notices.get_or_insert_with(|| NoticeLog::after(writes));
        log.last_query = now;
        log.page(query, writes)
    }
}

impl NoticeListeners {
    pub(crate) fn add(&mut self, address: AnswerAddress, query: NoticeQuery, now: Duration) {
        self.0.push(NoticeListener {
            address,
            query,
            deadline: now + NOTICE_WAIT,
        });
    }

    /// Ends a wait. Its query gets the page that there is.
    pub(crate) fn cancel(&mut self, address: AnswerAddress) {
        if let Some(listener) = self.0.iter_mut().find(|it| it.address == address) {
            listener.deadline = Duration::ZERO;
        }
    }

    /// Answers in the open turn the queries that have news, or whose time is over.
    pub(crate) fn serve(&mut self, state: &mut ShardState, turn: &mut OpenTurn, now: Duration) {
        self.0.retain_mut(|listener| {
            let page = state.notice_page(&listener.query, now);
            let is_empty = page.is_last && page.notices.as_ref().is_some_and(Vec::is_empty);
            if is_empty && now < listener.deadline {
                listener.query.after = Some(page.end);
                return true;
            }
            turn.reply(
                listener.address.link,
                listener.address.batch,
                encoded(&page),
            );
            false
        });
        (state.notices).take_if(|log| log.last_query + RECORD_TIME <= now);
    }
}
