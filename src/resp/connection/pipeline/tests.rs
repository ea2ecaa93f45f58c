//! The order of work and answers, with batches that end when the test says so.

use std::cell::RefCell;

use futures_util::task::noop_waker;
use tokio::sync::oneshot;

use super::*;
use crate::commands::table::COMMANDS;
use crate::limits::VALUE_BYTES;
use crate::resp::connection::order::tests::kind_of;

type StartedBatches = Rc<RefCell<Vec<(String, oneshot::Sender<()>)>>>;

/// A pipeline whose commands are one word each, and answer that word.
struct PipelineRig {
    pipeline: CommandPipeline,
    started: StartedBatches,
}

impl PipelineRig {
    /// Pushes commands. The first letter of a word is its key, as is that after a `+`. `*` runs alone. See also [`kind_of`].
    fn with(words: &str) -> Self {
        let started = StartedBatches::default();
        let noted = started.clone();
        let pipeline = CommandPipeline::new(Rc::new(move |batch: CommandBatch| {
            let (end, ended) = oneshot::channel();
            let words: Vec<_> = batch.commands.into_iter().flat_map(|it| it.1).collect();
            noted
                .borrow_mut()
                .push((String::from_utf8(words.concat()).unwrap(), end));
            Box::pin(async {
                ended.await.unwrap();
                words.into_iter().map(RespReply::Bulk).collect()
            })
        }));
        let mut rig = Self { pipeline, started };
        words.split_whitespace().for_each(|word| rig.push(0, word));
        rig
    }

    fn push(&mut self, database: u8, text: &str) {
        assert!(self.pipeline.has_room());
        let (kinds, text) = (kind_of(text), Bytes::from(text.to_owned()));
        let others = text
            .split(|it| *it == b'+')
            .filter(|_| text.contains(&b'+'));
        let kinds = others.fold(kinds, |all, key| all.on_one_of_several(&key[..1]));
        let incr = COMMANDS.iter().find(|command| command.name == "incr");
        let key = text.slice(..1);
        let batch = CommandBatch::new(
            (database, RespVersion::Two),
            (None, std::sync::Arc::default()),
            (incr.unwrap(), kinds),
            vec![text],
        );
        let work = if key == "*" {
            CommandWork::Alone(vec![batch])
        } else {
            CommandWork::OnKey(key, batch)
        };
        self.pipeline
            .push(work, PlannedReply::Result, RespVersion::Two);
    }

    fn running(&mut self) -> Vec<String> {
        while (self.pipeline).poll_work(&mut Context::from_waker(&noop_waker())) {}
        self.started
            .borrow()
            .iter()
            .map(|(words, _)| words.clone())
            .collect()
    }

    /// Ends a batch, and returns the answers that leave.
    fn end(&mut self, batch: &str) -> String {
        let at = self.running().iter().position(|words| words == batch);
        self.started
            .borrow_mut()
            .remove(at.unwrap())
            .1
            .send(())
            .unwrap();
        self.running();
        let mut out = RespOutput::default();
        self.pipeline.encode(&mut out);
        str::from_utf8(out.first())
            .unwrap()
            .lines()
            .skip(1)
            .step_by(2)
            .collect()
    }
}

#[test]
fn keys_run_at_once_and_answers_keep_their_order() {
    let mut rig = PipelineRig::with("a1 b1 a2 a3 b2");
    assert_eq!(rig.running(), ["a1", "b1"]);
    assert_eq!(rig.end("b1"), "");
    assert_eq!(rig.end("b2"), "");
    assert_eq!(rig.end("a1"), "a1b1");
    assert_eq!(rig.end("a2a3"), "a2a3b2");
    assert!(rig.pipeline.is_empty() && rig.pipeline.keys.is_empty());
    assert_eq!(rig.pipeline.bytes(), 0);
}

#[test]
fn a_command_on_several_keys_runs_alone() {
    let mut rig = PipelineRig::with("a1 a2 *");
    assert_eq!(rig.end("a1"), "a1");
    assert_eq!(rig.running(), ["a2"]);
    assert_eq!(rig.end("a2"), "a2");
    assert!(!rig.pipeline.has_room());
    assert_eq!(rig.end("*"), "*");
    assert!(rig.pipeline.has_room());
}

#[test]
fn a_delete_waits_for_earlier_commands_of_other_kinds_and_joins_no_batch_before_that() {
    let mut rig = PipelineRig::with("l1 l2 n1 l- m- k1");
    assert_eq!(rig.running(), ["l1", "n1", "k1"]);
    rig.end("l1");
    assert_eq!(rig.running(), ["n1", "k1", "l2"]);
    rig.end("l2");
    assert_eq!(rig.running(), ["n1", "k1"]);
    rig.end("n1");
    assert_eq!(rig.running(), ["k1", "m-", "l-"]);
}

#[test]
fn deletes_alone_and_scripts_alone_run_at_once_and_share_batches() {
    assert_eq!(PipelineRig::with("a- b- c$").running(), ["a-", "b-"]);
    let mut rig = PipelineRig::with("a$ b$ a$ a$ a1 a$ b$");
    rig.end("a$");
    assert_eq!(rig.running(), ["b$", "a$a$a1a$"]);
    rig.end("b$");
    assert_eq!(rig.running(), ["a$a$a1a$"]);
}

#[test]
fn nothing_on_another_key_runs_beside_a_barrier() {
    let mut rig = PipelineRig::with("a1 a! a2 b1 c! c!");
    for batch in ["a1", "a!a2"] {
        assert_eq!(rig.running(), [batch]);
        rig.end(batch);
    }
    assert_eq!(rig.running(), ["b1"]);
    rig.end("b1");
    assert_eq!(rig.end("c!c!"), "c!c!");
    assert!(rig.pipeline.is_empty() && rig.pipeline.keys.is_empty());
}

#[test]
fn one_name_in_two_databases_is_two_keys() {
    let mut rig = PipelineRig::with("a1");
    rig.push(1, "a2");
    assert_eq!(rig.running(), ["a1", "a2"]);
}

#[test]
fn large_commands_are_not_joined() {
    let large = "a".repeat(VALUE_BYTES / 2);
    let mut rig = PipelineRig::with(&format!("a1 {large} a2 {large}"));
    rig.end("a1");
    assert!(rig.running() == [large + "a2"]);
}

#[test]
fn the_queue_and_the_running_keys_are_bounded() {
    assert!(
        !PipelineRig::with(&"a ".repeat(REDIS_PIPELINE))
            .pipeline
            .has_room()
    );
    let mut rig = PipelineRig::with("");
    for database in (0..).take(REDIS_KEYS_AT_ONCE) {
        rig.push(database, "a");
    }
    assert!(!rig.pipeline.has_room());
}

#[test]
fn an_idle_pipeline_returns_the_room_of_a_long_one() {
    let mut rig = PipelineRig::with(&"a ".repeat(REDIS_PIPELINE));
    rig.end("a");
    rig.end(&"a".repeat(REDIS_PIPELINE - 1));
    assert!(rig.pipeline.is_empty() && rig.pipeline.unanswered.capacity() <= KEPT_COMMANDS);
}

#[test]
fn a_full_pipeline_starts_only_the_command_whose_answer_leaves_next() {
    let large = "c".repeat(REDIS_BUFFER_BYTES / 2);
    let mut rig = PipelineRig::with(&format!("a1 a2 b1 b2 {large} {large} *"));
    rig.end("b1");
    assert!(!rig.running().contains(&"b2".to_owned()));
    assert_eq!(rig.end("a1"), "a1");
    assert_eq!(rig.end("a2"), "a2b1");
    assert_eq!(rig.end("b2"), "b2");
    assert!(rig.running() == [large]);
}

#[test]
fn a_scan_or_a_draw_shares_no_commit_with_a_write() {
    let batch = |name: &str| {
        let command = COMMANDS.iter().find(|it| it.name == name).unwrap();
        let (sender, row) = (
            (None, std::sync::Arc::default()),
            (command, OrderKinds::PLAIN),
        );
        CommandBatch::new((0, RespVersion::Two), sender, row, Vec::new())
    };
    let joins = |name| batch("hset").can_join(&batch(name));
    assert_eq!(
        ["hgetall", "hscan", "hrandfield"].map(joins),
        [true, false, false]
    );
}

#[test]
fn a_script_on_several_keys_keeps_its_order_with_each_of_them_and_holds_up_no_other() {
    let mut rig = PipelineRig::with("b$ a+b$ a+b$ c+d$ b1 e1");
    assert_eq!(rig.running(), ["b$", "c+d$", "e1"]);
    rig.end("b$");
    assert_eq!(rig.running(), ["c+d$", "e1", "a+b$a+b$"]);
    rig.end("a+b$a+b$");
    assert_eq!(rig.running(), ["c+d$", "e1", "b1"]);
}
