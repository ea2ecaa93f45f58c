//! A *walk* is a request that reads many keys which it does not name, and so may take long.

use std::sync::Arc;

use quorate_commands::arguments::is;
use quorate_system::security::tokens::Caller;

use crate::protocol::{ShardBatch, ShardRequest};
use crate::waiters::AnswerAddress;

pub(crate) struct KeyWalk {
    pub(crate) address: AnswerAddress,
    pub(crate) grants: Option<Arc<Caller>>,
    pub(crate) author: Option<u64>,
    pub(crate) request: ShardRequest,
}

impl KeyWalk {
    /// `None` for any other request. `DBSIZE` walks only for a token that may not read all keys.
    pub(crate) fn of(
        to: AnswerAddress,
        batch: &ShardBatch,
        request: &ShardRequest,
    ) -> Option<Self> {
        let is_walk = if let ShardRequest::Command(command) = request {
            let is_named = |name| command.words.first().is_some_and(|it| is(it, name));
            ["scan", "keys", "randomkey"].into_iter().any(is_named)
                || batch.grants.is_some() && is_named("dbsize")
        } else {
            matches!(request, ShardRequest::List(_))
        };
        is_walk.then(|| Self {
            address: to,
            grants: batch.grants.clone(),
            author: batch.author,
            request: request.clone(),
        })
    }
}
