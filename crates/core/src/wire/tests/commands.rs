//! The commands of transactions and scripts, and their results. Each travels in a batch.

use std::ops::Bound::{Excluded, Included, Unbounded};

use super::batches::{applied, decide};
use super::frozen::Frozen;
use super::records::NOW;
use crate::dynamo::command::{
    BitAction, BitField, BitOverflow, CommandError, ExpiryCondition, HeldValue, KeyCommand,
    KeyContent, LuaCall, NewExpiry, Returned, ScoreChange, ScriptLimit,
};
use crate::dynamo::record::{Edit, RankQuery, RankSpan, Ranked, Score, SlotEdit, State, ValueType};
use crate::dynamo::update::WriteOp;
use crate::wire::peer::DecideReply;

pub(super) fn check(frozen: &mut Frozen) {
    keys_and_strings(frozen);
    collections(frozen);
    scripts(frozen);
    results(frozen);
}

impl Frozen {
    pub(super) fn commands(&mut self, name: &str, all: impl IntoIterator<Item = KeyCommand>) {
        let batch = |command| decide(WriteOp::Commands(vec![command]));
        self.batches(name, all.into_iter().map(batch));
    }

    pub(super) fn returned(&mut self, name: &str, all: impl IntoIterator<Item = Returned>) {
        let reply = |result| DecideReply::Applied(applied(&State::default(), vec![result]));
        self.decisions(name, all.into_iter().map(reply));
    }
}

fn score(number: f64) -> Score {
    Score::new(number).unwrap()
}

pub(super) fn edits() -> [Edit; 4] {
    let edit = |of, step| Edit::of(of, vec![("a".into(), step)]).unwrap();
    [
        Edit::add(-300),
        edit(ValueType::Set, SlotEdit::Remove),
        edit(ValueType::Map, SlotEdit::Put("1".into())),
        edit(ValueType::SortedSet, SlotEdit::AddScore(score(1.5))),
    ]
}

pub(super) fn queries() -> [RankQuery; 4] {
    [
        RankQuery {
            span: RankSpan::Ranks(1, -2),
            is_reversed: true,
            skip: 3,
            take: 4,
        },
        RankQuery::all(RankSpan::Scores(
            Excluded(score(2.0)),
            Included(score(f64::INFINITY)),
        )),
        RankQuery::all(RankSpan::Names(Included("a".into()), Unbounded)),
        RankQuery::all(RankSpan::Member("a".into())),
    ]
}

pub(super) fn ranked() -> Ranked {
    Ranked {
        first: 2,
        count: 3,
        members: vec![("a".into(), score(-0.1))],
    }
}

fn contents() -> [KeyContent; 5] {
    let content = |value| KeyContent {
        value,
        expires: None,
        read_at: None,
        omitted: None,
        at_once: None,
        next_page: None,
    };
    [
        content(HeldValue::Plain("1".into(), None)),
        content(HeldValue::Plain("1".into(), Some("a/b".into()))),
        content(HeldValue::Set(vec!["a".into()])),
        content(HeldValue::SortedSet(ranked().members)),
        KeyContent {
            value: HeldValue::Map(vec![("a".into(), "1".into())]),
            expires: Some(NOW + 1),
            read_at: Some(NOW),
            omitted: Some(2),
            at_once: None,
            next_page: None,
        },
    ]
}

fn keys_and_strings(frozen: &mut Frozen) {
    let set = |exists, expiry| KeyCommand::Set {
        value: "1".into(),
        exists,
        expiry,
    };
    let (expires, later, [content, ..]) = (Some(true), Some(false), contents());
    let commands = [
        KeyCommand::Read,
        KeyCommand::Delete,
        set(None, NewExpiry::Default),
        set(Some(true), NewExpiry::Keep),
        set(Some(false), NewExpiry::At(NOW)),
        KeyCommand::Exchange(set(None, NewExpiry::In(60)).into()),
        KeyCommand::Expire(None, ExpiryCondition::default()),
        KeyCommand::Expire(Some(NOW), ExpiryCondition { expires, later }),
        KeyCommand::ExpireIn(60, ExpiryCondition { expires, later }),
        KeyCommand::Splice(None, "a".into()),
        KeyCommand::Splice(Some(2), "a".into()),
        KeyCommand::Add(None, i64::MIN),
        KeyCommand::AddDecimal(None, "1.5".into()),
        KeyCommand::RestoreIfAbsent(content),
        KeyCommand::Version,
        KeyCommand::IfVersion(-7),
    ];
    frozen.commands("command", commands);
    frozen.commands("command-restore", contents().map(KeyCommand::Restore));
    let actions = [
        BitAction::Get,
        BitAction::Set(1, BitOverflow::Wrap),
        BitAction::Add(-2, BitOverflow::Saturate),
        BitAction::Add(3, BitOverflow::Fail),
    ];
    let fields = actions.map(|action| BitField {
        offset: 9,
        width: 5,
        is_signed: true,
        action,
    });
    frozen.commands("command-bits", [KeyCommand::Bits(fields.into())]);
}

fn collections(frozen: &mut Frozen) {
    frozen.commands("command-edit", edits().map(KeyCommand::Edit));
    frozen.commands("command-rank", queries().map(KeyCommand::Rank));
    let commands = [
        KeyCommand::ReadEntries(vec!["a".into()]),
        KeyCommand::Add(Some("a".into()), 2),
        KeyCommand::AddDecimal(Some("a".into()), "1.5".into()),
        KeyCommand::EditIfNew(Edit::add(1)),
        KeyCommand::Pop(2, 3),
        KeyCommand::RemoveSpan(RankSpan::Ranks(0, -1)),
        KeyCommand::Score(ScoreChange::default()),
        KeyCommand::Score(ScoreChange {
            members: ranked().members,
            exists: Some(true),
            higher: Some(false),
            counts_changes: false,
            adds: true,
        }),
    ];
    frozen.commands("command-entries", commands);
}

pub(super) fn script(flag: u8) -> LuaCall {
    LuaCall {
        source: "return 1".into(),
        keys: vec!["k".into()],
        args: vec!["a".into()],
        may_read: flag == 0,
        may_write: flag == 1,
        is_read_only: flag == 2,
        is_resp3: flag == 3,
        seed: None,
    }
}

fn scripts(frozen: &mut Frozen) {
    frozen.commands(
        "command-lua",
        (0..4).map(|n| KeyCommand::Lua(script(n).into())),
    );
}

fn results(frozen: &mut Frozen) {
    let results = [
        Returned::Number(-300),
        Returned::Decimal("1.5".into()),
        Returned::Content(None),
        Returned::Numbers(vec![None, Some(1)]),
        Returned::Score(None),
        Returned::Score(Some(score(2.0))),
        Returned::Ranked(ranked()),
        Returned::Encoded("+OK\r\n".into()),
    ];
    frozen.returned("returned", results);
    frozen.returned(
        "returned-content",
        contents().map(Some).map(Returned::Content),
    );
    let errors = [
        CommandError::WrongType,
        CommandError::NoNumber,
        CommandError::Overflow,
        CommandError::TooLarge,
        CommandError::TooMuchReturned,
        CommandError::Changed,
        CommandError::ScriptLimit(ScriptLimit::Time),
        CommandError::ScriptLimit(ScriptLimit::Memory),
        CommandError::ScriptLimit(ScriptLimit::Depth),
        CommandError::OtherKeys,
    ];
    frozen.returned("returned-error", errors.map(Returned::Refused));
}
