//! The keys of Redis clients in the explorer, and the panel of hot keys and slow requests.

use serde_json::json;

use super::editing::{create, fill, lists, page_of, shows, write};
use super::explorer::look_for;
use super::{open, told};
use crate::support::browser::Browser;
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Client, Cluster};

/// Sends commands whose arguments are separated by spaces.
fn send(client: &mut RedisConnection, commands: &[&str]) {
    for command in commands {
        let answer = client.ask(&command.split(' ').collect::<Vec<_>>());
        assert!(!answer.is_error(), "{command}: {}", answer.text());
    }
}

pub(crate) fn browse(browser: &Browser, prefix: &str) {
    fill(browser, "#key", prefix);
    browser.click("#browse");
}

#[test]
#[ignore = "make test-full, busy"]
fn a_key_of_a_redis_client_is_found_by_its_own_name_and_grouped_at_colons() {
    let (cluster, redis) = start_cluster(1, &[]);
    let commands = [
        "MSET user:1 ada user:2:cart tea user:2:a/b 1 page/a:b 1",
        "SELECT 3",
        "MSET user:10 longer",
        "SELECT 12",
        "MSET user:1 bob both redis",
    ];
    send(&mut RedisConnection::to(&redis[0]), &commands);
    write(&cluster.nodes[0], "PUT /kv/both", &json!("http"));
    write(&cluster.nodes[0], "PUT /kv/time/12:30", &json!(1));
    let browser = page_of(&cluster);
    look_for(&browser, "user:1");
    lists(
        &browser,
        "#found .key, .sibling pre",
        "redis/0/user:1 \"ada\"",
    );
    let choices = "redis/0/user:1 redis/12/user:1 user:1";
    lists(&browser, "#matches button", choices);
    browser.click("#matches button:nth-of-type(2)");
    lists(&browser, ".sibling pre", "\"bob\"");
    browser.click("#matches button:last-child");
    lists(&browser, "#found h3", "user:1 no value");
    // A key that exists as typed stays open.
    look_for(&browser, "both");
    lists(&browser, "#matches button", "redis/12/both both");
    lists(&browser, ".sibling pre", "\"http\"");

    browse(&browser, "time/");
    lists(&browser, ".names button", "12:30");
    browse(&browser, "redis/0/");
    lists(&browser, ".names button", "page/a: user:");
    lists(&browser, ".names .size", "1 key · 17 B 3 keys · 62 B");
    browse(&browser, "user:");
    lists(&browser, ".names button", "2: 1");
    browser.click(".names button");
    lists(&browser, ".names button", "a/b cart");
    lists(&browser, "#keys nav button", "All keys redis/ 0/ user: 2:");
    browser.click(".names li:last-child button");
    lists(&browser, ".sibling pre", "\"tea\"");
    browser.click("#keys nav button:nth-child(2)");
    lists(&browser, ".names button", "0/ 12/ 3/");

    open(&browser, &cluster, "#key=user:10");
    lists(&browser, "#found .key", "redis/3/user:10");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "make test-full, busy"]
fn a_token_for_one_database_finds_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let tokens = dir.path().join("tokens").display().to_string();
    let mut cluster = Cluster::prepare(1, &["--admin-token-file", &tokens]);
    let node = &mut cluster.nodes[0];
    let grants = ["--status", "--read", "redis/1/"];
    let args = [&["token", "new", "shop", "--file", &tokens], &grants[..]].concat();
    let (_, token, _) = node.command_line(&args);
    node.spawn();
    node.wait_ready(super::PATIENCE);
    write(node, "PUT /kv/redis/0/user:1", &json!("other"));
    write(node, "PUT /kv/redis/1/user:1", &json!("own"));
    let browser = Browser::start();
    open(&browser, &cluster, "#key=user:1");
    browser.wait("document.activeElement.id === 'token'");
    browser.write(token.trim());
    browser.press("Enter");
    lists(&browser, ".sibling pre", "\"own\"");
    lists(&browser, "#matches button", "redis/1/user:1 user:1");
    shows(&browser, "#top-note", "shown as its hash");
    browser.wait(
        "[...document.querySelectorAll('#slowest th')].some(it => /^[0-9a-f]{16}$/.test(it.innerText))",
    );
}

#[test]
#[ignore = "make test-full, busy"]
fn a_sorted_set_is_shown_by_its_scores_and_changed() {
    let (cluster, redis) = start_cluster(1, &[]);
    let mut client = RedisConnection::to(&redis[0]);
    send(
        &mut client,
        &["ZADD board 9 ada 10 <b> -inf low inf top 1.5 7"],
    );
    let browser = page_of(&cluster);
    look_for(&browser, "board");
    lists(&browser, "#found h3", "redis/0/board sorted set");
    lists(
        &browser,
        ".entries code",
        "top inf <b> 10 ada 9 7 1.5 low -inf",
    );
    fill(&browser, "#member", "ada");
    fill(&browser, "#score", "2.5");
    browser.click("#add");
    lists(&browser, ".entries .name", "top ada <b> 7 low");
    browser.click("[aria-label='Remove top']");
    lists(&browser, ".entries .name", "ada <b> 7 low");
    let score = client.ask(&["ZSCORE", "board", "ada"]);
    assert_eq!(score.string().unwrap(), b"11.5");
    browse(&browser, "redis/0/");
    shows(&browser, ".names", "sorted set · ");
    create(&browser, "new", "sorted set", r#"{"a": 1, "b": "inf"}"#);
    lists(&browser, ".entries code", "b inf a 1");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "make test-full, busy"]
fn lists_and_streams_are_shown_and_are_among_the_busiest_queues() {
    let (cluster, redis) = start_cluster(1, &[]);
    let commands = [
        "RPUSH jobs mail <b>",
        "LPUSH jobs first",
        "XADD events 1-1 job mail",
        "XGROUP CREATE events <i> 0",
        "XREADGROUP GROUP <i> ada STREAMS events >",
    ];
    let mut client = RedisConnection::to(&redis[0]);
    send(&mut client, &commands);
    // Only one command in 16 is counted.
    send(&mut client, &["LLEN jobs"; 400]);
    send(&mut client, &["XLEN events"; 1000]);
    let browser = page_of(&cluster);
    look_for(&browser, "jobs");
    lists(&browser, "#found h3", "redis/0/jobs list");
    lists(&browser, ".entries code", r#"0 "first" 1 "mail" 2 "<b>""#);
    look_for(&browser, "events");
    lists(&browser, ".entries code", r#"1-1 ["job","mail"]"#);
    let group = "Group <i>: 1 consumer, 1 pending, has read up to 1-1";
    lists(&browser, ".group", group);
    lists(
        &browser,
        "#queues th, #queues td:nth-of-type(1)",
        "redis/0/events 1 redis/0/jobs 3",
    );
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "make test-full, busy"]
fn hot_keys_and_slow_requests_are_shown_as_text_and_open_their_keys() {
    let (mut cluster, redis) = start_cluster(3, &[]);
    let browser = page_of(&cluster);
    lists(&browser, "#hottest, #slowest", "none none");
    let markup = "<img/src=x/onerror=window.owned=1>";
    let command = format!("INCR {markup}\u{202e}");
    send(&mut RedisConnection::to(&redis[2]), &[&command[..]; 400]);
    let key = format!("redis/0/{markup}\\u{{202e}}");
    lists(&browser, "#hottest th", &key);
    lists(&browser, "#slowest tr:first-child th", &key);
    shows(&browser, "#slowest", "redis change\tn3");
    browser.click("#hottest button");
    lists(&browser, ".sibling pre", "400");
    browser.wait("document.activeElement.matches('#found h3')");

    let (client, long) = (Client::new(), "k".repeat(1024));
    browser.eval("document.querySelector('#hottest button').focus()");
    // The counts are estimates, so only many more requests are sure to move the focused row down.
    (0..1600).for_each(|_| drop(client.get(&cluster.nodes[1].url(&long))));
    lists(&browser, "#hottest th", &format!("{long} {key}"));
    assert_eq!(browser.eval("document.activeElement.innerText"), key);
    browser.screen(390, 844, "light");
    browser.wait("document.documentElement.scrollWidth === 390");
    let images = "document.querySelectorAll('main img').length";
    assert_eq!(browser.eval(images), 0);
    assert_eq!(browser.complaints(), Vec::<String>::new());
    cluster.nodes[2].kill();
    shows(&browser, "#top-note", "do not include n3");
}

#[test]
#[ignore = "make test-full, busy"]
fn the_unsupported_commands_of_all_nodes_are_shown() {
    let (cluster, redis) = start_cluster(3, &[]);
    let browser = page_of(&cluster);
    let notices = "#findings > .notice[data-kind=redis_unsupported]";
    lists(&browser, notices, "");
    for address in &redis {
        assert!(RedisConnection::to(address).ask(&["SORT", "q"]).is_error());
    }
    for name in ["n1", "n2", "n3"] {
        shows(&browser, &format!("{notices}[data-subject={name}]"), "sort");
    }
    shows(&browser, "#live.good", "All well");
}

#[test]
#[ignore = "make test-full, busy"]
fn the_console_shows_the_leader_of_the_shard_and_its_election_and_opens_its_keys() {
    let (mut cluster, redis) = start_cluster(3, &[]);
    let leader = cluster.wait_for_three_voters();
    send(&mut RedisConnection::to(&redis[0]), &["SET user:1 ada"]);
    cluster.nodes[leader].kill();
    cluster.spawn_dead();
    cluster.wait_ready();
    let leader = cluster.wait_for_three_voters();
    cluster.nodes.swap(0, leader);
    let (browser, name) = (page_of(&cluster), &cluster.nodes[0].name);
    lists(&browser, &format!("[data-member={name}] .role"), "leader");
    browser.wait(&told(&format!("{name} leads the shard in term")));
    look_for(&browser, "user:1");
    lists(&browser, ".sibling pre", "\"ada\"");
    assert!(browser.text("#found").contains(&format!("{name} leads.")));
    assert_eq!(browser.complaints(), Vec::<String>::new());
}
