//! The notices of changes, and the reports for tracking clients.

use quorate_core::dynamo::watch::Interest;

use crate::fixture::{TestShard, command};
use crate::{NoticePage, NoticeQuery, ShardBatch, ShardRequest};

/// Follows the keys with one prefix, as the second caller.
struct TestListener {
    query: NoticeQuery,
}

impl TestListener {
    fn start(shard: &mut TestShard, prefix: &'static str) -> Self {
        let mut interest = Interest::default();
        interest.widen(&prefix.into());
        let query = NoticeQuery {
            after: None,
            interest,
            waits: false,
        };
        let mut listener = Self { query };
        assert_eq!(listener.next(shard), "gap");
        listener
    }

    fn ask(&self, shard: &mut TestShard, waits: bool) -> usize {
        let query = NoticeQuery {
            waits,
            ..self.query.clone()
        };
        let ticket = shard.submit(1, vec![ShardRequest::Notices(query)]);
        shard.settle();
        ticket
    }

    /// The names in an answer, each with its author, and `…` if more follow.
    fn take(&mut self, shard: &TestShard, ticket: usize) -> String {
        let reply = &shard.answer(ticket).replies.as_ref().unwrap()[0];
        let page: NoticePage = rmp_serde::from_slice(reply).unwrap();
        self.query.after = Some(page.end);
        let Some(notices) = page.notices else {
            return "gap".to_owned();
        };
        let names = notices.iter().map(|it| {
            let name = str::from_utf8(&it.name).unwrap().replace("redis/0/", "");
            let author = it.author.map_or_default(|it| format!("@{it}"));
            format!("{name}{}{author}", if it.is_flush { "*" } else { "" })
        });
        Vec::from_iter(names.chain((!page.is_last).then(|| "…".to_owned()))).join(" ")
    }

    fn next(&mut self, shard: &mut TestShard) -> String {
        let ticket = self.ask(shard, false);
        self.take(shard, ticket)
    }
}

fn send_tracked(shard: &mut TestShard, lines: &str) -> usize {
    let requests = lines.split("; ").map(command).map(ShardRequest::Command);
    let batch = ShardBatch {
        requests: requests.collect(),
        author: Some(7),
        ..ShardBatch::default()
    };
    let ticket = shard.submit_batch(0, batch);
    shard.pass(2);
    ticket
}

/// For each request, its keys with `r` if it has read them, and `w` if it has written them.
fn reports(shard: &TestShard, ticket: usize) -> Vec<String> {
    let reports = shard.answer(ticket).reports.iter().map(|report| {
        let keys = report.keys.iter().map(|(record, used)| {
            let read = if used.is_read { "r" } else { "" };
            let written = if used.is_written { "w" } else { "" };
            format!("{}:{read}{written}", str::from_utf8(&record[8..]).unwrap())
        });
        Vec::from_iter(keys.chain(report.has_flushed.then(|| "*".to_owned()))).join(" ")
    });
    reports.collect()
}

#[test]
fn every_kind_of_change_has_a_notice_and_a_read_has_none() {
    let shard = &mut TestShard::new();
    let mut all = TestListener::start(shard, "");
    for (lines, notices) in [
        ("set a 1; get a; setnx a 2; del none", "a"),
        ("rename a b", "a b"),
        ("pexpire b 100; rpush list x y", "b list"),
        ("eval for~i=1,99~do~redis.call('incr','n')~end 0", "n"),
    ] {
        shard.run(lines);
        assert_eq!(all.next(shard), notices, "{lines}");
    }
    shard.pass(200);
    assert_eq!(all.next(shard), "b", "an expiry");
    let pop = shard.send(0, "lpop list");
    assert_eq!(all.next(shard), "list");
    let (_, id) = shard.answer(pop).pops[0];
    shard.request(0, ShardRequest::Settle(vec![(id, false)]));
    assert_eq!(all.next(shard), "list", "a returned pop");
    let mut narrow = TestListener::start(shard, "redis/0/x");
    let mut other = TestListener::start(shard, "redis/1/");
    shard.run("set xa 1; set y 1; flushdb");
    let seen = [&mut all, &mut narrow, &mut other].map(|it| it.next(shard));
    assert_eq!(seen, ["xa y *", "xa *", ""]);
}

#[test]
fn a_waiting_query_is_answered_when_a_wanted_change_is_committed() {
    let shard = &mut TestShard::new();
    let mut listener = TestListener::start(shard, "redis/0/a");
    let ticket = listener.ask(shard, true);
    for _ in 0..20 {
        shard.run("set b 1");
    }
    shard.send(0, "set a 1");
    assert_eq!(shard.replies(ticket), None);
    shard.settle();
    assert_eq!(listener.take(shard, ticket), "a");

    let ticket = listener.ask(shard, true);
    shard.cancel(1, ticket);
    shard.settle();
    assert_eq!(listener.take(shard, ticket), "");
    let ticket = listener.ask(shard, true);
    shard.pass(2000);
    shard.settle();
    assert_eq!(listener.take(shard, ticket), "");
}

#[test]
fn a_request_that_is_taken_back_has_no_notice() {
    let shard = &mut TestShard::new();
    let mut listener = TestListener::start(shard, "");
    let large = "redis.call('set','large',string.rep('x',600000))";
    let undone = format!("eval redis.call('set','a',2)~{large}~{large} 0");
    let replies = shard.run(&format!("set a 1; {undone}"));
    assert!(replies.starts_with("+OK -"), "{replies}");
    assert_eq!(listener.next(shard), "a");
}

#[test]
fn a_listener_that_may_have_missed_a_change_has_a_gap() {
    let shard = &mut TestShard::new();
    let mut listener = TestListener::start(shard, "");
    // The second round is under a former leader, which has applied the entries of another one meanwhile.
    for leader in [1, 0] {
        shard.send(0, "set a 1");
        shard.elect(leader, 1);
        assert_eq!(listener.next(shard), "gap");
    }
    shard.elect(2, 0);
    assert_eq!(listener.next(shard), "", "nothing was written");
    shard.run("set a 1");
    shard.cut(1);
    shard.link(1);
    assert_eq!(listener.next(shard), "a", "the leader is the same");
    for _ in 0..20 {
        shard.run("set a 1");
    }
    assert_eq!(listener.next(shard), "gap", "the log is full");
    shard.pass(30_000);
    shard.run("set a 1");
    assert_eq!(listener.next(shard), "gap", "nobody has listened");
    listener.query.after = Some(u64::MAX);
    assert_eq!(listener.next(shard), "gap");
}

#[test]
fn pages_leave_out_no_notice() {
    let shard = &mut TestShard::new();
    let mut listener = TestListener::start(shard, "");
    shard.run("set a 1; set b 1; set c 1; rename c d; set e 1");
    assert_eq!(listener.next(shard), "a b c c d …");
    assert_eq!(listener.next(shard), "e");
}

#[test]
fn a_tracked_request_reports_its_keys_and_signs_only_its_own_changes() {
    let shard = &mut TestShard::new();
    shard.run("set old 1 px 10");
    let mut listener = TestListener::start(shard, "");
    shard.pass(10);
    let script = "eval redis.call('get','b')~redis.call('incr','b')~redis.call('get','c') 0";
    let ticket = send_tracked(
        shard,
        &format!("mget old a; setnx a 1; setnx a 2; {script}"),
    );
    // The next leader answers from the stored answer.
    shard.elect(0, 1);
    shard.settle();
    assert_eq!(reports(shard, ticket), ["a:r old:r", "a:w", "", "b:rw c:r"]);
    assert_eq!(listener.next(shard), "gap");

    shard.run("set old 1 px 5");
    shard.pass(10);
    let ticket = send_tracked(shard, "incr old; flushdb");
    shard.settle();
    assert_eq!(reports(shard, ticket), ["old:w", "*"]);
    assert_eq!(listener.next(shard), "old old old@7 * …");

    let blocked = send_tracked(shard, "xread block 0 streams s $");
    let untracked = shard.request(1, ShardRequest::Command(command("xadd s * a 1")));
    assert_eq!(reports(shard, blocked), ["s:r"]);
    assert!(reports(shard, untracked).is_empty());
}

#[test]
fn a_request_whose_report_is_too_large_has_no_effect() {
    let shard = &mut TestShard::new();
    let script = "eval redis.call('set','a',1)~for~i=1,1200~do~redis.call('get',string.rep('k',900)..i)~end 0";
    let ticket = send_tracked(shard, &format!("get a; {script}"));
    shard.settle();
    let replies = shard.replies(ticket).unwrap();
    assert!(
        replies.contains("UNSUPPORTED with CLIENT TRACKING"),
        "{replies}"
    );
    assert_eq!(reports(shard, ticket), ["a:r", ""]);
    assert_eq!(shard.run("get a"), "$-1");
}
