//! The format of histories.

use super::*;

const LINES: &str = r#"{"line":"run","seed":7,"command":"quorate verify --seed 7","faults":["kill"]}
{"line":"op","id":1,"session":2,"endpoint":"127.0.0.1:1","phase":"calm","key":"k","op":"PUT","value":"a","clock":0,"invoked":10,"completed":20,"result":"ok","answer":"200","hinted":1,"token":"eyJ2"}
{"line":"op","id":2,"session":2,"endpoint":"127.0.0.1:1","phase":"final1","key":"k","op":"GET","strict":true,"invoked":30,"completed":40,"result":"info","answer":"no answer in time"}
{"line":"op","id":3,"session":2,"endpoint":"127.0.0.1:1","phase":"calm","key":"k","op":"PUT","value":"b","latest":true,"condition":{"values":["a"]},"invoked":21,"completed":22,"result":"fail","answer":"412 condition_failed","values":[]}
{"line":"op","id":4,"session":2,"endpoint":"127.0.0.1:1","phase":"calm","key":"m","op":"PATCH","adds":["a=x","n+9"],"removes":["a"],"ttl":3,"invoked":23,"completed":24,"result":"ok","answer":"200","values":["a=x","n+9"]}
{"line":"fault","kind":"kill","target":"n1","from":1,"until":2,"bit":true}
{"line":"convergence","after":5,"differing":["k"]}
{"line":"rest","after":6,"restless":["leave n2"]}
{"line":"all_up","from":0,"until":1}
{"line":"site","event":"reset","site":"us","from":3,"until":4,"restored":true}
{"line":"site","event":"clean_up","at":5}"#;

#[test]
fn a_history_is_read_as_it_was_written() {
    let mut history = History::default();
    for (n, text) in LINES.lines().enumerate() {
        history.add_text(n + 1, text).unwrap();
    }
    let mut written = vec![HistoryLine::Run(history.run.clone().unwrap())];
    written.extend(history.operations.iter().cloned().map(HistoryLine::Op));
    written.extend(history.faults.iter().cloned().map(HistoryLine::Fault));
    written.extend(history.convergence.clone().map(HistoryLine::Convergence));
    written.extend(history.rest.clone().map(HistoryLine::Rest));
    written.extend(history.all_up.iter().copied().map(HistoryLine::AllUp));
    written.extend(history.sites.iter().cloned().map(HistoryLine::Site));
    let text = written
        .iter()
        .map(|line| serde_json::to_string(line).unwrap());
    assert_eq!(text.collect::<Vec<_>>().join("\n"), LINES);
}

#[test]
fn a_line_that_is_none_is_named_by_its_number() {
    let mut history = History::default();
    let refused = history.add_text(3, "{\"line\":\"op\"}").unwrap_err();
    assert!(refused.to_string().starts_with("line 3 "), "{refused}");
}

#[test]
fn the_lines_of_earlier_releases_about_transactions_on_ordinary_keys_are_ignored() {
    let mut history = History::default();
    for text in [
        r#"{"line":"lock_probe","transaction":1,"key":"k","locked":false}"#,
        r#"{"line":"moves","key":"k","moves":3,"missing":[]}"#,
    ] {
        history.add_text(1, text).unwrap();
    }
    assert_eq!(history, History::default());
}
