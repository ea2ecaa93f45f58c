//! What 0.5.0 added: the calls of transactions, samples, and the revisions of sites.

use super::batches::{batch, decide_with};
use super::frozen::Frozen;
use super::records::NOW;
use super::sites::{envelope, invitation};
use crate::dynamo::command::{KeyCommand, LockReport, LuaCall, Returned};
use crate::dynamo::fixture::id;
use crate::dynamo::quorum::{Fault, LockRefusal};
use crate::dynamo::record::{EntrySample, Wanted};
use crate::dynamo::ring::{Change, Level};
use crate::dynamo::sites::{SiteRevision, SiteStage};
use crate::dynamo::update::{LockCall, LockHolder, LockStep, WriteOp};
use crate::wire::figures::Figures;
use crate::wire::peer::Action;

#[test]
fn the_messages_of_0_5_0_are_frozen() {
    let file = include_str!("../../../../../tests/golden/messages-0.5.0.txt");
    let mut frozen = Frozen::new(file);
    locks(&mut frozen);
    commands(&mut frozen);
    members_and_sites(&mut frozen);
    frozen.assert_all_used();
}

fn locks(frozen: &mut Frozen) {
    let (at, age, read) = (NOW, (NOW, u64::MAX), Some("state".into()));
    let steps = [
        LockStep::Take { most_bytes: 8192 },
        LockStep::Try { at },
        LockStep::Commit { at, version: 7 },
        LockStep::Resolve { at, read: None },
        LockStep::Resolve { at, read },
        LockStep::Renew,
        LockStep::End,
        LockStep::Pass,
    ];
    let holder = LockHolder { age, attempt: 2 };
    let calls = steps.map(|step| {
        let lock = Some(LockCall::new(holder, step));
        decide_with(WriteOp::Commands(Vec::new()), |it| it.terms.lock = lock)
    });
    frozen.batches("lock", calls);
    let report = LockReport {
        is_strong: false,
        script_time: 0,
        stays_here: false,
        lasts_until: None,
        ends: None,
        lease: Some(1),
        version: 2,
        now: NOW,
        bytes: 5,
        state: Some("state".into()),
        is_settled: true,
        effects: vec![KeyCommand::Delete],
    };
    let reports = [LockReport::default(), report].map(Box::new);
    frozen.returned("lock-report", reports.map(Returned::Lock));
    let refusals = [
        LockRefusal::Next,
        LockRefusal::NextAfterOlder,
        LockRefusal::Later,
        LockRefusal::Lost,
        LockRefusal::Changed,
    ];
    frozen.replies("locked", refusals.map(Fault::Locked).map(Err));
}

fn commands(frozen: &mut Frozen) {
    let (cursor, count, seed) = (1, 2, 3);
    let samples = [
        EntrySample::Page { cursor, count },
        EntrySample::Draw { count, seed },
    ];
    let wanted = Wanted::Samples(vec!["a".into()], samples.to_vec());
    frozen.batches("read-samples", [batch(Action::Read(wanted))]);
    frozen.commands("command-sample", samples.map(KeyCommand::ReadSample));
    let script = LuaCall {
        seed: Some(seed),
        ..super::commands::script(0)
    };
    frozen.commands("command-lua", [KeyCommand::Lua(script.into())]);
    frozen.commands("command-pop", [KeyCommand::PopRanks(2, true)]);
}

fn members_and_sites(frozen: &mut Frozen) {
    frozen.is("raise", &Change::Raise(Level::Transactions));
    let figures = Figures {
        unsupported: [("lpush".to_owned(), 2)].into(),
        ..Figures::default()
    };
    frozen.is("figures", &figures);
    let (mut envelope, mut invitation) = (envelope(), invitation(SiteStage::Linked));
    [envelope.settled, envelope.echo] =
        [6, 7].map(|number| Some(SiteRevision { token: 5, number }));
    (invitation.answering, invitation.fence.revision) = ([id("west")].into(), Some(8));
    frozen.is("envelope", &envelope);
    frozen.is("invitation", &invitation);
}
