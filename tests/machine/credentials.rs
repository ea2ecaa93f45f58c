//! Certificates and tokens as operators handle them: made by `openssl`, owned by the wrong user, or
//! installed before their time.

use std::fs::{rename, write};
use std::os::unix::fs::chown;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::support::advice::{advised, obey, try_typed, typed};
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, Node, eventually};

const SOON: Duration = Duration::from_secs(20);
const FOR_THIS_MACHINE: &str = "-subj /CN=node -addext subjectAltName=IP:127.0.0.1";

/// Runs a command line in a directory, and returns its standard output.
fn run(dir: &Path, line: &str) -> String {
    let mut shell = Command::new("sh");
    shell.env("QUORATE", this_build());
    let output = shell.current_dir(dir).args(["-c", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Makes a self-signed certificate for a day, which begins at this offset from now.
fn certify(dir: &Path, offset: &str, names: &str) {
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem";
    let openssl = format!("openssl req -x509 -days 1 {key} -out cert.pem {names}");
    run(dir, &format!("faketime -f {offset} {openssl}"));
}

/// Starts the only node of a cluster with the certificate in its directory.
fn serve_https(cluster: &mut Cluster) {
    for (flag, file) in [("--tls-cert", "cert.pem"), ("--tls-key", "key.pem")] {
        let file = cluster.dir.path().join(file).display().to_string();
        cluster.nodes[0].extra.extend([flag.to_owned(), file]);
    }
    cluster.spawn_all();
    let node = &cluster.nodes[0];
    eventually(SOON, "the node is ready", || {
        summary(node).contains("1 of 1 nodes ready")
    });
}

fn summary(node: &Node) -> String {
    node.command_line(&["status", "-o", "table"]).1
}

fn await_summary(node: &Node, text: &str) {
    eventually(SOON, text, || summary(node).contains(text));
}

fn has_metric(node: &Node, line: &str) -> bool {
    let page = Client::new().get(&format!("http://{}/metrics", node.admin));
    page.body.lines().any(|shown| shown == line)
}

#[test]
#[ignore = "make test"]
fn a_self_signed_certificate_is_trusted_by_itself_under_its_name_and_in_its_time() {
    let other_name = "-subj /CN=127.0.0.1 -addext subjectAltName=DNS:other";
    let rows = [
        ("+0", FOR_THIS_MACHINE, "not_found"),
        ("+0", "-subj /CN=127.0.0.1", "not_found"),
        ("+0", "-subj /CN=other", "not valid for name"),
        ("+0", other_name, "not valid for name"),
        ("-2d", FOR_THIS_MACHINE, "expired on"),
    ];
    for (offset, names, want) in rows {
        let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
        let dir = cluster.dir.path().to_owned();
        certify(&dir, "+0", names);
        rename(dir.join("cert.pem"), dir.join("other.pem")).unwrap();
        certify(&dir, offset, names);
        serve_https(&mut cluster);
        let get = |authority: &str| {
            let at = &cluster.nodes[0].client;
            let get = format!("\"$QUORATE\" get k --endpoints https://{at} --ca-file {authority}");
            run(&dir, &format!("! {get} 2>&1"))
        };
        let (own, other) = (get("cert.pem"), get("other.pem"));
        assert!(own.contains(want), "{names}: {own}");
        let refusal = if offset == "+0" {
            "--ca-file"
        } else {
            "expired"
        };
        assert!(other.contains(refusal), "{names}: {other}");
    }
}

#[test]
#[ignore = "make test"]
fn a_certificate_is_reported_before_it_expires_and_its_successor_is_used_once_it_is_valid() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    certify(cluster.dir.path(), "-23h", FOR_THIS_MACHINE);
    serve_https(&mut cluster);
    let node = &cluster.nodes[0];
    let expiring = |is: u8| format!("quorate_certificate_expiring{{setting=\"tls-cert\"}} {is}");
    await_summary(node, "cert.pem: the certificate expires on");
    assert!(has_metric(node, &expiring(1)));
    let ready = format!("a node is running at https://{} and is ready", node.client);
    eventually(SOON, &ready, || doctor(node).contains(&ready));
    certify(cluster.dir.path(), "+5", FOR_THIS_MACHINE);
    eventually(SOON, "the new certificate is refused", || {
        node.log_text().contains("is not valid before")
    });
    await_summary(node, "All well");
    assert!(has_metric(node, &expiring(0)));
}

#[test]
#[ignore = "make test"]
fn a_file_that_the_node_could_not_read_is_reported_and_used_after_chown() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let dir = cluster.dir.path().to_owned();
    let (tokens, next) = (dir.join("tokens"), dir.join("next"));
    let old = run(&dir, "\"$QUORATE\" token new a --read '*' --file tokens");
    run(&dir, "\"$QUORATE\" token new b --read '*' --file next");
    write(dir.join("old"), old).unwrap();
    let node = &mut cluster.nodes[0];
    // Without these capabilities, root reads only its own files.
    let rights = ["--bounding-set", "--inh-caps"].map(|set| format!("{set}=-all"));
    node.before.push("setpriv".to_owned());
    node.before.extend(rights);
    let flag = "--client-tokens-file".to_owned();
    node.extra.extend([flag, tokens.display().to_string()]);
    node.spawn();
    node.wait_ready(SOON);
    chown(&next, Some(65_534), None).unwrap();
    rename(next, &tokens).unwrap();
    let metric = "quorate_credentials_reload_failed{setting=\"client-tokens-file\"}";
    eventually(SOON, "the reload fails", || {
        node.log_text().contains("Permission denied")
    });
    assert!(summary(node).contains("tokens: Permission denied"));
    assert!(has_metric(node, &format!("{metric} 1")));
    chown(&tokens, Some(0), None).unwrap();
    await_summary(node, "All well");
    assert!(has_metric(node, &format!("{metric} 0")));
    let get = format!("get k --endpoints {} --token-file old", node.client);
    let refused = run(&dir, &format!("! \"$QUORATE\" {get} 2>&1"));
    assert!(refused.contains("401"), "{refused}");
}

/// The findings of `doctor`, run by root, for the arguments of a node.
fn doctor(node: &Node) -> String {
    findings_of(node, "quorate doctor")
}

fn findings_of(node: &Node, doctor: &str) -> String {
    let listeners = format!(
        "--client {} --admin {} --peer {}",
        node.client, node.admin, node.peer
    );
    let files = format!(
        "--data-dir {} {}",
        node.data.display(),
        node.extra.join(" ")
    );
    try_typed(node, &format!("{doctor} -o table {listeners} {files}")).1
}

#[test]
#[ignore = "make test"]
fn a_node_with_its_own_user_still_starts_after_the_advised_chmod() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let dir = cluster.dir.path().to_owned();
    let node = &mut cluster.nodes[0];
    // The user may have no access to the directory of this build.
    run(
        &dir,
        "chmod 755 . && cp \"$QUORATE\" quorate && openssl rand -hex 32 > secret",
    );
    run(&dir, "install -d -o 65534 -g 65534 -m 700 n1");
    node.program = dir.join("quorate");
    node.before = "setpriv --reuid 65534 --regid 65534 --clear-groups"
        .split(' ')
        .map(str::to_owned)
        .collect();
    node.extra.extend([
        "--cluster-secret-file".to_owned(),
        dir.join("secret").display().to_string(),
    ]);
    let mut restart = || {
        let before = node.log_text().len();
        node.spawn();
        node.wait_ready(SOON);
        node.kill();
        (node.log_text().split_off(before), doctor(node))
    };
    // The first row has the owner and mode that the instructions in `docs/production.md` produce.
    let rows = [
        ("0:65534", "640", None),
        ("0:65534", "644", Some("chmod 640")),
        ("0:0", "644", Some("chown 65534")),
        ("65534:0", "640", Some("chmod 600")),
    ];
    for (owner, mode, advice) in rows {
        run(
            &dir,
            &format!("chown {owner} secret && chmod {mode} secret"),
        );
        let (mut log, mut findings) = restart();
        if let Some(start) = advice {
            assert_eq!(advised(&log, start), advised(&findings, start));
            run(&dir, advised(&log, start)[0]);
            (log, findings) = restart();
        }
        assert!(
            !log.contains("chmod") && !findings.contains("chmod"),
            "{owner} {mode}: {log}{findings}"
        );
    }
    run(&dir, "chown 0:0 secret");
    let secret = dir.join("secret").display().to_string();
    obey(node, &doctor(node), "chown", &[("FILE", &secret)]);
    assert!(doctor(node).contains("can read the node's files"));

    // In some containers, root cannot become another user.
    let program = node.program.display();
    let limited = format!("setpriv --bounding-set -setuid,-setgid {program} doctor");
    assert!(findings_of(node, &limited).contains("run quorate doctor as that user"));
    let findings = findings_of(node, &format!("{} {program} doctor", node.before.join(" ")));
    assert!(
        findings.contains("a disk sync takes") && !findings.contains("cannot act"),
        "{findings}"
    );
}

#[test]
#[ignore = "make test"]
fn a_token_file_with_a_probable_mistake_loads_with_a_warning_in_the_log_and_from_doctor() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let dir = cluster.dir.path().to_owned();
    let node = &mut cluster.nodes[0];
    let file = dir.join("tokens").display().to_string();
    let made = typed(
        node,
        &format!("quorate token new a --read cart/,session/ --file {file}"),
    );
    node.extra.extend(["--client-tokens-file".to_owned(), file]);
    node.spawn();
    node.wait_ready(SOON);
    for text in [made, node.log_text(), doctor(node)] {
        assert!(text.contains("with spaces, not commas"), "{text}");
    }
    run(
        &dir,
        "\"$QUORATE\" token new b --read b/ --file tokens && tr -d '\\n' < tokens > next && mv next tokens",
    );
    let warning = "line 1: two lines seem to have run together";
    eventually(SOON, warning, || node.log_text().contains(warning));
    assert!(doctor(node).contains(warning));
    await_summary(node, warning);
}
