//! Runs the unmodified `docker/smoke.sh`. A stand-in for Docker routes its container commands to
//! the test's Elasticsearch and to a fake Kibana.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use super::engine::Elasticsearch;
use super::fake::{Asked, Fake};
use super::ledger::Ledger;
use super::panels::{self, Panel};
use crate::support::Node;

/// A stand-in for `docker`. It consumes its standard input, as `docker compose exec` does, and runs
/// container commands locally. To report the job's state, it runs the job.
const DOCKER: &str = r#"#!/bin/sh
cat >/dev/null
until [ "$1" = exec ] || [ "$1" = ps ] || [ "$1" = logs ]; do
  shift
done
case $1 in
  exec)
    shift 3
    case "$*" in
      *"$EMPTY"*) echo '{"count":0}' ;;
      *) exec "$@" ;;
    esac
    ;;
  ps)
    sh docker/elk/init.sh kibana >"$CURL_HOME/job" 2>&1
    echo "elk-kibana exited $?"
    ;;
  logs) cat "$CURL_HOME/job" ;;
esac
"#;

/// One run of the script and its expected result.
struct Run {
    imports: bool,
    finds: bool,
    /// The query of a panel that has no data.
    empty: &'static str,
    /// Whether the script gets far enough to send its operations.
    asks: bool,
    says: &'static str,
}

const RUNS: [Run; 4] = [
    Run {
        imports: false,
        finds: true,
        empty: "no panel",
        asks: false,
        says: "the dashboard was not imported: elk-kibana exited 1",
    },
    Run {
        imports: true,
        finds: false,
        empty: "no panel",
        asks: false,
        says: "Kibana does not know the dashboard",
    },
    Run {
        imports: true,
        finds: true,
        empty: "keys-stored",
        asks: true,
        says: "the panel \"Stored keys\" is empty",
    },
    Run {
        imports: true,
        finds: true,
        empty: "no panel",
        asks: true,
        says: "panels are well",
    },
];

/// All runs; the operations go to this node.
pub(crate) fn smoke(elastic: &Elasticsearch, node: &Node, ledger: &mut Ledger) {
    for run in RUNS {
        let output = run.start(elastic, node);
        let said = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        let said = said.concat();
        assert!(said.contains(run.says), "{}: {said}", run.says);
        let is_well = run.imports && run.finds && run.empty == "no panel";
        assert_eq!(output.status.success(), is_well, "{said}");
        if run.asks {
            ledger.smoke(node);
        }
        if is_well {
            for panel in Panel::all() {
                let line = format!("smoke: \"{}\" has ", panel.title);
                assert_eq!(said.matches(&line).count(), 1, "{line}: {said}");
            }
        }
    }
}

impl Run {
    fn start(&self, elastic: &Elasticsearch, node: &Node) -> Output {
        let dir = tempfile::tempdir().expect("a directory");
        let kibana = self.kibana();
        let docker = dir.path().join("docker");
        fs::write(&docker, DOCKER).expect("a file");
        fs::set_permissions(&docker, fs::Permissions::from_mode(0o755)).expect("a program");
        let places = format!(
            "noproxy = \"*\"\nconnect-to = \"localhost:9200:{}\"\nconnect-to = \"kibana:5601:{}\"\n",
            elastic.address, kibana.address
        );
        fs::write(dir.path().join(".curlrc"), places).expect("a file");
        let path = std::env::var("PATH").unwrap_or_default();
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("docker");
        let mut command = Command::new("sh");
        command.arg(folder.join("smoke.sh"));
        command
            .env("PATH", format!("{}:{path}", dir.path().display()))
            .env("CURL_HOME", dir.path())
            .env("EMPTY", self.empty)
            .env("ELK_SECURITY", "false")
            .env("FILES", folder.join("elk"))
            .env("KIBANA_URL", kibana.url())
            .env("QUORATE_URL", format!("http://{}", node.client));
        command.stdin(Stdio::null()).output().expect("sh")
    }

    fn kibana(&self) -> Fake {
        let (imports, finds) = (self.imports, self.finds);
        let objects = panels::objects().len();
        Fake::start(move |asked: &Asked| {
            let body = if asked.line().starts_with("POST /api/saved_objects/_import?") {
                format!("{{\"successCount\":{objects},\"success\":{imports},\"warnings\":[]}}")
            } else if asked.line().starts_with("GET /api/saved_objects/_find?") && finds {
                "{\"saved_objects\":[{\"type\":\"dashboard\",\"id\":\"quorate\"}]}".to_owned()
            } else {
                "{\"saved_objects\":[]}".to_owned()
            };
            (200, body)
        })
    }
}
