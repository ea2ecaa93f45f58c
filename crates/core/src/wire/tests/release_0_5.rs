//! What 0.5.0 added: the calls of transactions, samples, and the revisions of sites.

use super::batches::batch;
use super::frozen::Frozen;
use super::sites::{envelope, invitation};
use crate::dynamo::command::{KeyCommand, LuaCall};
use crate::dynamo::fixture::id;
use crate::dynamo::record::{EntrySample, Wanted};
use crate::dynamo::ring::{Change, Level};
use crate::dynamo::sites::{SiteRevision, SiteStage};
use crate::wire::figures::Figures;
use crate::wire::peer::Action;

#[test]
fn the_messages_of_0_5_0_are_frozen() {
    let file = include_str!("../../../../../tests/golden/messages-0.5.0.txt");
    let mut frozen = Frozen::new(file);
    frozen.are_refused("lock");
    frozen.are_declined("locked");
    frozen.are_gone("lock-report");
    commands(&mut frozen);
    members_and_sites(&mut frozen);
    frozen.assert_all_used();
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
