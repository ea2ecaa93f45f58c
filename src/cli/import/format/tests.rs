//! Files as people save them, and what becomes of them.

use serde_json::Value;

use super::*;

/// The lines to import and the notes, or the error.
fn imported(file: &[u8], flags: &str) -> Result<(String, String), String> {
    #[derive(clap::Parser)]
    struct Flags {
        #[arg(long)]
        format: Option<FileFormat>,
        #[command(flatten)]
        options: RecordOptions,
    }
    let words = std::iter::once("import").chain(flags.split_whitespace());
    let Flags { format, options } = clap::Parser::parse_from(words);
    match recognise(Box::new(Cursor::new(file.to_vec())), format, &options) {
        Ok(Recognised::Empty) => Ok((String::new(), "empty".to_owned())),
        Ok(Recognised::Export(text)) => {
            Ok((io::read_to_string(text).unwrap(), "export".to_owned()))
        }
        Ok(Recognised::Other(_, records)) => {
            let lines = String::from_utf8(records.lines.join(&b'\n')).unwrap();
            Ok((lines, records.notes.join("\n")))
        }
        Err(error) => Err(error.to_string()),
    }
}

fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(order).collect()
}

#[test]
fn a_table_is_the_same_however_it_is_saved() {
    let clean = "id,name,card\n007,\"Zoë, \"\"Z\"\"\",12345678901234567890\n8,,1.50\n";
    let want = r#"{"key":"007","value":[{"id":"007","name":"Zoë, \"Z\"","card":"12345678901234567890"}]}
{"key":"8","value":[{"id":"8","name":"","card":"1.50"}]}"#;
    let with = |delimiter: &str| {
        clean
            .replace(',', delimiter)
            .replace(&format!("ë{delimiter}"), "ë,")
    };
    let marked = format!("\u{feff}{}", with("\t"));
    let texts = [
        clean.to_owned(),
        clean.trim_end().to_owned(),
        clean.replace('\n', "\r\n"),
        clean.replace('\n', "\r"),
        clean.replace('\n', ",,\n"),
        format!("\n{}", clean.replace('\n', "\n\n,,\n  \n")),
        format!("Customers,,\nas of today\n\n{clean}"),
        clean.replace("id,name", "\"id\",name "),
        with(";"),
        with("|"),
        clean.replace("\n8", "\nid,name,card\n8"),
        format!("sep=:\r\n{}", with(":")),
        format!("\u{feff}\"sep=;\"\n{}", with(";")),
        marked.clone(),
    ];
    let encoded = [
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
    ];
    for file in texts.map(String::into_bytes).into_iter().chain(encoded) {
        let got = imported(&file, "--key ID").map(|(lines, _)| lines);
        assert_eq!(got.as_deref(), Ok(want), "{}", file.escape_ascii());
    }
}

#[test]
fn each_format_is_recognised_and_keeps_its_values() {
    let consul = r#"[{"key":"d/","flags":0,"value":""},{"key":"a","flags":7,"value":"MDA3"}]"#;
    // Columns: the file, the flags, the value of the key `a`, and a part of the notes.
    let rows = [
        ("key,value\r\na,\"1\r\n2\"\r\n", "", r#""1\r\n2""#, ""),
        ("id, n\na, 1\n", "--key id --value n", r#""1""#, ""),
        (
            "key\tn\na\t5\" disk, new\n",
            "--format tsv --value n",
            r#""5\" disk, new""#,
            "",
        ),
        (",key\n0,a\n", "", r#"{"column 1":"0","key":"a"}"#, ""),
        ("Title\nkey,value\na,\n", "", r#""""#, "header is in line 2"),
        ("{\n\"a\": [1e400,\r\n  2]\n}", "", "[1e400,2]", ""),
        (
            "{\"a\":\n{\"key\":\"b\",\"value\":[1]}\n}",
            "",
            r#"{"key":"b","value":[1]}"#,
            "",
        ),
        (r#"[{"key":"a","value":1.0}]"#, "", "1.0", ""),
        (
            r#"[{"id":"a","n":1}]"#,
            "--key id",
            r#"{"id":"a","n":1}"#,
            "",
        ),
        (r#"{"key":"a","value":[1,2]}"#, "--value value", "[1,2]", ""),
        (
            consul,
            "--drop-flags",
            r#""007""#,
            "folders left out: 1\nkeys imported without their flags: 1",
        ),
        (r#"[{"Key":"a","Flags":0,"Value":null}]"#, "", r#""""#, ""),
        (
            r#"[{"key":"a","flags":0,"value":"MQ=="}]"#,
            "--format json --value value",
            r#""MQ==""#,
            "",
        ),
    ];
    for (file, flags, value, note) in rows {
        let (lines, notes) = imported(file.as_bytes(), flags).unwrap();
        assert_eq!(
            lines,
            format!(r#"{{"key":"a","value":[{value}]}}"#),
            "{file}"
        );
        assert!(notes.contains(note), "{file}: {notes}");
    }
    let numbered = imported(b"{\"id\":1}\n{\"id\":1.0}\n", "--key id --prefix u/")
        .unwrap()
        .0;
    assert!(
        numbered.contains("\"u/1\"") && numbered.contains("\"u/1.0\""),
        "{numbered}"
    );
}

#[test]
fn quotes_swallow_no_rows_unnoticed_and_may_follow_a_space() {
    // Columns: the file, its values, and its notes.
    let rows: [(&str, &[&str], &str); 11] = [
        (
            "key\tv\na\t\"5 inch\nb\tx\nc\t7\"\nd\ty\n",
            &["\"5 inch", "x", "7\"", "y"],
            "kept as text",
        ),
        (
            "key\tv\na\t\"Hi\" there\nb\t\"x\"\n",
            &["\"Hi\" there", "\"x\""],
            "kept as text",
        ),
        ("key\tv\na\t\"\nb\t\"\n", &["\"", "\""], "kept as text"),
        (
            "key\tv\na\t\"x\ny\"\nb\t\"\"\"\"\n",
            &["x\ny", "\""],
            "are removed",
        ),
        (
            "\"key\"\t\"v\"\na\t\"x\ty\"\nb\t \"z\"\n",
            &["x\ty", " \"z\""],
            "are removed",
        ),
        (
            "key,v\na,\"5 inch\nb,7\"\n",
            &["5 inch\nb,7"],
            "lines: 1, the first in line 2",
        ),
        (
            "key, v\n1, \"Ada\"\n2, \"Doe, Jane\" \n",
            &["Ada", "Doe, Jane"],
            "",
        ),
        (
            "key,v\n1, \"Ada\"\n2, \"Doe, Jane\"\n3, x\n",
            &["Ada", "Doe, Jane", " x"],
            "",
        ),
        ("\"key\"; \"v\"\n1; \" a \"\n2;  b \n", &[" a ", "b"], ""),
        ("key,v\n1,say \"Hi\"\n2,\"x \"  ", &["say \"Hi\"", "x "], ""),
        ("key,v\n1,a\nkey,v\n", &["a"], "repeat the header"),
    ];
    for (file, values, note) in rows {
        let (lines, notes) = imported(file.as_bytes(), "--value v").unwrap();
        let value = |line| serde_json::from_str::<Value>(line).unwrap()["value"][0].clone();
        assert_eq!(
            lines.lines().map(value).collect::<Vec<_>>(),
            values,
            "{file}"
        );
        let is_noted = notes.contains(note) && notes.is_empty() == note.is_empty();
        assert!(is_noted, "{file}: {notes}");
    }
}

#[test]
fn an_export_passes_unchanged_with_its_bad_lines() {
    let line = "{\"key\":\"a\",\"value\":[1]}\n";
    let bad = "{\"key\":\"b\",\"value\":1}\n";
    let before = [
        "",
        "\u{feff}",
        "\r\n",
        "e\":[1]}\n",
        bad,
        &bad.repeat(HEAD_LINES),
        "{\"key\":\n",
    ];
    for file in before.map(|start| format!("{start}{line}{line}")) {
        assert_eq!(
            imported(file.as_bytes(), ""),
            Ok((file, "export".to_owned()))
        );
    }
    let saved = utf16(&format!("\u{feff}{line}"), u16::to_le_bytes);
    assert_eq!(imported(&saved, "").unwrap().0, line);
}

/// A file, the flags of its import, and a part of the message.
const UNREADABLE: &[(&[u8], &str, &str)] = &[
    (br#"{"key":"a","values":[1]}"#, "", "add --format json"),
    (b"// users\n[]", "", "read as JSON"),
    (
        b"id;name\n1;a\n",
        "",
        r#"read as CSV: the key is not named: choose one of "id", "name" with --key"#,
    ),
    (
        b"id,name\n1,a\n",
        "--key nr",
        r#"there is no column or field "nr""#,
    ),
    (b"id,kind\n1,key\n2,lock\n", "", "the key is not named"),
    (b"key,a,a\n1,2,3\n", "", r#"two columns are named "a""#),
    (b"key,a\r\n\r\n1,2\r\n,3\r\n", "", "line 4 has no key"),
    (
        b"sep=,\nkey,a\n1,2,3\n",
        "",
        "line 3 has another number of cells (3) than the header (2)",
    ),
    (b"key,a\n1\n", "", "line 2 has another number of cells (1)"),
    (b"key,a\n1,\"open\n2,b\n", "", "line 2 has a quote"),
    (b"key,\"a\n1,b\n", "", "line 1 has a quote"),
    (b"key, a\r1, \"Hi\" there\r", "", "line 2 has a quote"),
    (
        b"key, a\n1, \"x\ny\"\n2, \"open\n",
        "",
        "line 4 has a quote",
    ),
    (
        b"key,a\n1,x\n1,x\n1,y\n",
        "",
        r#"the key "1" appears again with another value (such records: 1)"#,
    ),
    (b"key,a\n1,\xC3\xA4\n2,\xE4\n", "", "line 3 is not UTF-8"),
    (b"key;a\r\n1;\xE4\r\n", "", "iconv -f WINDOWS-1252"),
    (b"k\0e\0y\0", "", "UTF-16 without a byte order mark"),
    (b"{\"a\":\"\xE4\"}", "", "line 1 is not UTF-8"),
    (br#"{"a":1,"a":2}"#, "", r#"the key "a" appears again"#),
    (b"{\"a\":1,\n}", "", "at line 2 column 1"),
    (b"[\n{\"key\":\"a\",\"value\":[1]}\n", "", "ends too early"),
    (
        br#"[{"id":1},{"id":null}]"#,
        "--key id",
        "element 2: the key must be",
    ),
    (
        b"{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\",\"value\":2}",
        "",
        "add --value value",
    ),
    (br#"[{"key":"a","value":[1]}]"#, "", "jq -c"),
    (
        br#"[{"key":"a","flags":0,"value":"?"}]"#,
        "",
        r#"read as a Consul export: the value of "a" is not base64"#,
    ),
    (
        b"key,value\na,1\n",
        "--format export",
        "no line has the form",
    ),
    (b"PK\x03\x04\x14\0", "", "save the sheet as CSV"),
    (b"\0\0\0\0\xED\xDA\x0C\xED", "", "not a text file"),
];

#[test]
fn an_unreadable_file_gets_one_message_with_its_cause() {
    for (file, flags, cause) in UNREADABLE {
        let message = imported(file, flags).unwrap_err();
        assert!(
            message.contains(cause) && !message.contains('\n'),
            "{message}"
        );
    }
}

#[test]
fn what_a_file_of_etcd_or_consul_would_lose_needs_a_decision() {
    let range = |rest| format!(r#"{{"header":{{"cluster_id":1,"member_id":2}},{rest}}}"#);
    let etcd = range(r#""kvs":[{"key":"YQ==","lease":5},{"key":"Yg==","lease":0}]"#);
    let consul =
        r#"[{"Key":"a","Flags":0,"Value":null,"Session":"s"},{"Key":"b","Flags":0,"Value":null}]"#;
    let [a, b] = ["a", "b"].map(|key| format!(r#"{{"key":"{key}","value":[""]}}"#));
    for file in [&*etcd, consul] {
        let lines = |flags| imported(file.as_bytes(), flags).map(|(lines, _)| lines);
        let refusal = lines("").unwrap_err();
        assert!(refusal.contains(r#": "a". Add --leased skip"#), "{refusal}");
        assert_eq!(lines("--leased skip").unwrap(), b);
        assert_eq!(lines("--leased permanent").unwrap(), format!("{a}\n{b}"));
        let expiring = lines("--leased 1h").unwrap();
        assert!(
            expiring.starts_with(r#"{"key":"a","value":[""],"expires":["2"#)
                && expiring.ends_with(&b)
        );
    }
    let refusal = |file: &str| imported(file.as_bytes(), "").unwrap_err();
    let flagged = refusal(r#"[{"key":"a/","flags":7,"value":""}]"#);
    assert!(flagged.contains(r#""a/". Add --drop-flags"#), "{flagged}");
    let (first, last) = (
        range(r#""kvs":[{"key":"YQ=="}],"more":true"#),
        range(r#""kvs":[{"key":"Yg=="}]"#),
    );
    assert!(refusal(&first).contains("more keys than this file"));
    let pages = imported(format!("{first}\n{last}").as_bytes(), "");
    assert_eq!(pages.unwrap().0, format!("{a}\n{b}"));
}

#[test]
fn a_missing_value_column_and_an_element_that_is_no_object_are_named() {
    let refusal = |file, flags| imported(file, flags).unwrap_err();
    assert!(refusal(b"id,name\n1,a\n", "--key id --value nr").contains("with --value"));
    assert!(refusal(b"[1,2]", "").contains("element 1: not an object"));
}

#[test]
fn a_column_without_a_name_and_without_content_does_not_count() {
    for (file, value) in [
        ("key,value,\na,1,\n", r#""1""#),
        ("key;value;;\r\na;1; ;\r\n", r#""1""#),
        ("key\tvalue\t\na\t1\t\n", r#""1""#),
        ("key,value,\na,1\n", r#""1""#),
        ("key,value\na,1,\n", r#""1""#),
        (",key,,value\n,a,,1\n", r#""1""#),
        ("key,n,\na,1, \n", r#"{"key":"a","n":"1"}"#),
        (
            "key,value,\na,1,x\n",
            r#"{"key":"a","value":"1","column 3":"x"}"#,
        ),
    ] {
        let (lines, _) = imported(file.as_bytes(), "").unwrap();
        assert_eq!(
            lines,
            format!(r#"{{"key":"a","value":[{value}]}}"#),
            "{file}"
        );
    }
}
