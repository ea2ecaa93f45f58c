//! Commands on several keys of a shard (P21). A group is a few strings, which have a Redis database to themselves. The
//! checker takes them for the fields of one key, so it accepts only an order in which each command is whole, and
//! follows the earlier ones of its pipeline.

use quorate_check::history::strong::{CheckedAction, CheckedRequest, FIELDS};
use quorate_check::random::Random;

use crate::verify::redis::Words;

/// The groups of a run. They flush their databases, so no other workload may use those.
pub(super) const GROUPS: usize = 4;
const FIRST_DATABASE: usize = 1;

/// A command, with the strings that it names.
pub(super) enum GroupCall {
    Get,
    Set(Vec<usize>),
    Delete(Vec<usize>),
    Flush,
}

/// Whether this is the name of a record in the database of a group.
pub(in crate::verify) fn is_of_group(key: &str) -> bool {
    let mut databases = FIRST_DATABASE..FIRST_DATABASE + GROUPS;
    databases.any(|it| key.starts_with(&format!("redis/{it}/")))
}

/// The commands between two of `SELECT`. Notes in each request what it asks for. The key ends with the group's number.
pub(super) fn pipeline(
    key: &str,
    calls: Vec<GroupCall>,
    requests: &mut [CheckedRequest],
) -> Vec<Words> {
    let group = key.rsplit('-').next();
    let group = group.and_then(|it| it.parse().ok()).unwrap_or(0);
    let select = |database: usize| vec!["SELECT".to_owned(), database.to_string()];
    let mut commands = vec![select(FIRST_DATABASE + group)];
    commands.extend((calls.into_iter().zip(requests)).map(|(call, request)| call.words(request)));
    commands.push(select(0));
    commands
}

impl GroupCall {
    /// One command, or sometimes two or three.
    pub(super) fn some(random: &mut Random) -> Vec<Self> {
        let count = random.below(6).saturating_sub(2).max(1);
        (0..count).map(|_| Self::any(random)).collect()
    }

    fn any(random: &mut Random) -> Self {
        let spared = random.below(FIELDS + 1);
        let most = (0..FIELDS).filter(|it| *it != spared).collect();
        match random.below(12) {
            0 => Self::Flush,
            1 => Self::Delete(most),
            2..7 => Self::Set(most),
            _ => Self::Get,
        }
    }

    fn words(self, request: &mut CheckedRequest) -> Words {
        let all = || (0..FIELDS).collect();
        let (name, action, fields) = match self {
            Self::Get => ("MGET", CheckedAction::Read, all()),
            Self::Set(fields) => ("MSET", CheckedAction::Write, fields),
            Self::Delete(fields) => ("DEL", CheckedAction::Write, fields),
            Self::Flush => ("FLUSHDB", CheckedAction::Write, all()),
        };
        request.value = i64::try_from(request.id).ok().filter(|_| name == "MSET");
        let mut words = vec![name.to_owned()];
        for field in fields.iter().filter(|_| name != "FLUSHDB") {
            words.push(format!("f{field}"));
            words.extend(request.value.map(|id| format!("v{id}")));
        }
        name.clone_into(&mut request.command);
        request.action = action;
        request.fields = fields;
        words
    }
}
