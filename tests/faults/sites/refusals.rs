//! What a site refuses, and how the status names it.

use bytes::Bytes;
use quorate::actors::peers::client::{PeerClient, PeerClientError, To};
use quorate::dynamo::key::Key;
use quorate::dynamo::node_id::NodeId;
use quorate::dynamo::record::Wanted;
use quorate::dynamo::sites::{Envelope, LinkRefusal, SiteStage};
use quorate::security::peers::{ClusterKeys, PeerIdentity};
use quorate::security::watched::Watched;
use quorate::wire::home::{HomeCall, HomeRequest};
use quorate::wire::site::{OwnerQuestion, SITE_PATH, SiteCall, SiteQuestion, SiteReply};
use quorate::wire::trace::TraceId;
use serde_json::json;

use super::{put, redis, values};
use crate::support::sites::{LINK_TIME, SITE_SECRET, TestSite, two_sites};
use crate::support::{Client, eventually};

fn names_problem(site: &TestSite, other: &TestSite, words: &str) {
    eventually(LINK_TIME, &format!("{} says: {words}", site.name), || {
        let link = site.link_to(other);
        link["state"] == "refused"
            && link["problem"]
                .as_str()
                .is_some_and(|why| why.contains(words))
    });
}

#[test]
#[ignore = "make test"]
fn a_wrong_secret_another_list_and_a_filled_site_are_refused_and_named() {
    let [eu, us] = ["eu", "us"].map(|name| TestSite::start(name, 1, &[]));
    let ap = TestSite::start_with_secret("ap", 1, &[], "another-secret-than-that-of-the-sites");
    assert_eq!(redis(&eu, "WAIT 1 0"), ":0");
    eu.create(&["key"]);
    let join = |site: &TestSite| {
        site.try_change(
            "join",
            &json!({"name": site.name, "addresses": eu.addresses}),
        )
        .body
    };
    eventually(LINK_TIME, "us is not listed", || {
        join(&us).contains("quorate site add us")
    });
    eu.add(&us);
    names_problem(&eu, &us, "has not joined");
    put(&us, "key1", "its own");
    assert!(join(&us).contains("has keys under the shared prefixes"));
    assert_eq!(Client::new().delete(&us.node().url("key1")).status, 200);

    // A site serves no shared key before its copy is complete.
    us.cut();
    us.change("join", &json!({"name": "us", "addresses": eu.addresses}));
    for path in ["key1", "?prefix=k"] {
        let answer = Client::new().get(&us.node().url(path));
        assert!(
            answer.status == 503 && answer.body.contains("copying"),
            "{answer:?}"
        );
    }
    put(&us, "private", "served");
    us.heal();
    us.wait_stage("linked");

    eu.add(&ap);
    names_problem(&eu, &ap, "another secret");
    assert!(join(&ap).contains("another secret"));
    names_problem(&eu, &us, "another list");
    names_problem(&us, &eu, "another list");
}

#[test]
#[ignore = "make test"]
fn a_name_that_is_in_use_is_refused_and_one_command_undoes_a_mistyped_one() {
    let [eu, us] = two_sites(1, &[], &["key"]);
    let ap = TestSite::start("ap", 1, &[]);
    eventually(LINK_TIME, "a second us is refused", || {
        let answer = ap.try_change("join", &json!({"name": "us", "addresses": eu.addresses}));
        assert_ne!(answer.status, 200);
        answer.body.contains("another cluster is site us")
    });

    us.add(&ap);
    eu.change("add", &json!({"name": "pa", "addresses": ap.addresses}));
    names_problem(&eu, &us, "another list");
    eu.change("forget", &json!({"name": "pa"}));
    put(&us, "key1", "copied");
    ap.join(&[&eu, &us]);
    us.wait_for(&eu);
    assert_eq!(values(&ap, "key1"), ["copied"]);
}

#[test]
#[ignore = "make test"]
fn sites_stay_linked_while_each_has_the_first_secret_of_the_other() {
    const NEW: &str = "the-next-secret-of-the-sites-of-this-test";
    let [eu, us] = two_sites(1, &[], &["key"]);
    let give = |site: &TestSite, secrets: &[&str]| {
        let file = site.cluster.dir.path().join("site-secret");
        std::fs::write(file, secrets.join("\r\n")).unwrap();
    };
    give(&eu, &[NEW]);
    names_problem(&us, &eu, "another secret");
    let refusal = "caller without the site secret refused";
    eventually(LINK_TIME, refusal, || {
        eu.cluster.nodes[0].log_text().contains(refusal)
    });
    put(&us, "key1", "waits");

    give(&eu, &[NEW, SITE_SECRET]);
    give(&us, &[SITE_SECRET, NEW]);
    us.wait_for(&eu);
    eu.wait_for(&us);
    assert_eq!(values(&eu, "key1"), ["waits"]);
}

#[test]
#[ignore = "make test"]
fn the_link_reaches_only_shared_keys() {
    let [eu, us] = two_sites(1, &[], &["key"]);
    put(&eu, "private", "stays");
    let envelope = envelope(&us, &eu);
    let post = |path, body| post(&eu.addresses[0], path, body);
    let private = || vec![("private".into(), "state".into())];
    let about = |question| SiteQuestion::Owner(0, question);
    for question in [
        SiteQuestion::Merge(private()),
        SiteQuestion::Contexts(vec!["private".into()]),
        SiteQuestion::Patch("private".into(), "state".into(), vec![1]),
        about(OwnerQuestion::Keys(vec![("private".into(), 1)])),
        about(OwnerQuestion::Expired(vec![("private".into(), 1, 1)])),
        about(OwnerQuestion::Confirm(private())),
        about(OwnerQuestion::Forget(private())),
        SiteQuestion::Home(home_read("private")),
    ] {
        let call = rmp_serde::to_vec_named(&SiteCall(envelope.clone(), question)).unwrap();
        let SiteReply(_, answer) = rmp_serde::from_slice(&post(SITE_PATH, call).unwrap()).unwrap();
        assert_eq!(answer.unwrap_err(), LinkRefusal::NotShared);
    }
    assert!(
        post("/peer/v1/ring/get", Vec::new())
            .unwrap_err()
            .to_string()
            .contains("404")
    );
}

fn home_read(key: &'static str) -> HomeCall {
    let read = HomeRequest::Read(Key::new(key.into()).unwrap(), Wanted::Whole);
    HomeCall::new(read, TraceId::new(b"trace").unwrap())
}

fn envelope(from: &TestSite, to: &TestSite) -> Envelope {
    Envelope {
        from: NodeId::new(&from.name).unwrap(),
        to: NodeId::new(&to.name).unwrap(),
        list: u64::from_str_radix(to.status()["list"].as_str().unwrap(), 16).unwrap(),
        stage: SiteStage::Linked,
        token: 0,
        mark: u64::MAX,
        floor: 0,
        settled: None,
        echo: None,
        generation: 0,
    }
}

fn post(address: &str, path: &str, body: Vec<u8>) -> Result<Bytes, PeerClientError> {
    actix::System::new().block_on(async {
        let keys = ClusterKeys::new(vec![SITE_SECRET.as_bytes().into()]).unwrap();
        let client = PeerClient::new(PeerIdentity::new(Watched::fixed(keys)));
        (client.post(address, path, body, To::default(), LINK_TIME)).await
    })
}

/// The highest revision of a site that the nodes of another repeat. The call has the wrong addressee, so
/// that they learn nothing from it.
pub(super) fn echoed_revision(at: &TestSite, of: &TestSite) -> Option<u64> {
    let call = SiteCall(envelope(of, of), SiteQuestion::Hello);
    let call = rmp_serde::to_vec_named(&call).unwrap();
    let echo = |address: &String| {
        let reply = post(address, SITE_PATH, call.clone()).unwrap();
        let SiteReply(envelope, _) = rmp_serde::from_slice(&reply).unwrap();
        Some(envelope?.echo?.number)
    };
    at.addresses.iter().filter_map(echo).max()
}
