//! Each route of both listeners, with each kind of token.

use std::path::Path;

use actix_web::ResponseError;
use actix_web::http::StatusCode;
use actix_web::test::TestRequest;
use clap::ValueEnum;

use super::*;

/// A caller for each grant that has all the others, one that has all, and one for other keys.
fn tokens() -> Arc<Watched<Tokens>> {
    let all = Grant::value_variants();
    let line = |name: &str, grants: &[Grant], prefixes: &[&str]| {
        let prefixes = prefixes.iter().map(|prefix| prefix.as_bytes().to_vec());
        let caller = Caller::new(name, name.as_bytes(), grants.to_vec(), prefixes.collect());
        caller.unwrap().to_string()
    };
    let without = |left_out: &Grant| {
        let including = match left_out {
            Grant::Metrics => &[Grant::Status, Grant::Operate][..],
            Grant::Status => &[Grant::Operate],
            Grant::Read | Grant::Write | Grant::Operate | Grant::Backup => &[],
        };
        let is_other = |grant: &&Grant| *grant != left_out && !including.contains(grant);
        let others: Vec<Grant> = all.iter().filter(is_other).copied().collect();
        line(&format!("no-{}", left_out.as_str()), &others, &["cart/"])
    };
    let mut lines: Vec<String> = all.iter().map(without).collect();
    lines.push(line("all", all, &["cart/"]));
    lines.push(line("elsewhere", all, &["session/", "cart/2"]));
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens");
    std::fs::write(&file, lines.join("\n")).unwrap();
    Watched::open("--tokens", [file], |[file]| Tokens::read("--tokens", file)).unwrap()
}

fn access(audience: Audience, tokens: Option<Arc<Watched<Tokens>>>) -> Access {
    Access {
        tokens,
        audience,
        hosts: vec![
            "n1.example.com:8081".to_owned(),
            "shop.example.com".to_owned(),
        ],
    }
}

fn status(access: &Access, method: &Method, path: &str, headers: &[(&str, &str)]) -> u16 {
    let request = TestRequest::with_uri(path).method(method.clone());
    let request = headers
        .iter()
        .fold(request, |r, header| r.insert_header(*header));
    let checked = access.check(&request.to_http_request());
    checked
        .map_or_else(|refused| refused.status_code(), |()| StatusCode::OK)
        .as_u16()
}

/// The paths that handlers are mounted at, as the sources have them.
fn mounted() -> Vec<String> {
    let http = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http");
    let files = [
        ("", "admin_api.rs"),
        ("", "console_api.rs"),
        ("/cluster", "admin_api/cluster.rs"),
    ];
    let paths = files.iter().flat_map(|(scope, file)| {
        let text = std::fs::read_to_string(http.join(file)).unwrap();
        let ends: Vec<String> = text
            .split("resource(\"")
            .skip(1)
            .map(str::to_owned)
            .collect();
        ends.into_iter()
            .map(move |end| format!("{scope}{}", end.split('"').next().unwrap()))
    });
    paths.collect()
}

#[test]
fn every_route_of_operators_is_in_the_table() {
    let mounted = mounted();
    assert!(mounted.len() > 20, "{mounted:?}");
    for path in mounted {
        assert!(needed(ADMIN_PATHS, &path).is_some(), "{path} has no row");
    }
}

#[test]
fn each_route_takes_the_grant_of_its_row_and_no_less() {
    let tokens = tokens();
    for (audience, table) in [
        (Audience::Clients, CLIENT_PATHS),
        (Audience::Operators, ADMIN_PATHS),
    ] {
        let access = access(audience, Some(tokens.clone()));
        for (row, need) in table {
            for method in [
                Method::GET,
                Method::HEAD,
                Method::POST,
                Method::PUT,
                Method::DELETE,
            ] {
                let is_read = matches!(method, Method::GET | Method::HEAD);
                let path = match need {
                    Need::ForKey => format!("{row}cart%2F1"),
                    Need::ForKeyInQuery => format!("{row}?key=cart%2F1"),
                    Need::Nothing | Need::KnownHost | Need::Has(_) | Need::ToOperate => {
                        (*row).to_owned()
                    }
                };
                let of_keys = matches!(need, Need::ForKey | Need::ForKeyInQuery);
                let lacking = match need {
                    Need::Nothing | Need::KnownHost => None,
                    Need::Has(grant) => Some(grant.as_str()),
                    Need::ToOperate => Some(if is_read { "status" } else { "operate" }),
                    Need::ForKey | Need::ForKeyInQuery => {
                        Some(if is_read { "read" } else { "write" })
                    }
                };
                let by = |name: &str| {
                    let header = format!("Bearer {name}");
                    status(&access, &method, &path, &[("authorization", &header)])
                };
                let what = format!("{audience:?} {method} {path}");
                assert_eq!(by("all"), 200, "{what}");
                let Some(lacking) = lacking else {
                    assert_eq!(status(&access, &method, &path, &[]), 200, "{what}");
                    continue;
                };
                assert_eq!(status(&access, &method, &path, &[]), 401, "{what}");
                assert_eq!(by("somebody"), 401, "{what}");
                assert_eq!(by(&format!("no-{lacking}")), 403, "{what}");
                let elsewhere = if of_keys { 403 } else { 200 };
                assert_eq!(by("elsewhere"), elsewhere, "{what}");
            }
        }
        let unknown = [("authorization", "Bearer all")];
        assert_eq!(status(&access, &Method::GET, "/new", &unknown), 404);
        assert_eq!(status(&access, &Method::GET, "/new", &[]), 401);
    }
}

#[test]
fn without_operator_tokens_a_node_with_client_tokens_shows_only_status_and_metrics() {
    let access = access(Audience::Observers, None);
    for (row, need) in ADMIN_PATHS {
        let is_shown = matches!(need, Need::ToOperate | Need::Has(Grant::Metrics));
        for method in [Method::GET, Method::POST, Method::PUT, Method::DELETE] {
            let is_read = method == Method::GET || *row == "/metrics";
            let is_served = *need == Need::Nothing || is_shown && is_read;
            let want = if is_served { 200 } else { 403 };
            assert_eq!(status(&access, &method, row, &[]), want, "{method} {row}");
        }
    }
    let rebound = [("host", "rebound.example.org")];
    assert_eq!(status(&access, &Method::GET, "/status", &rebound), 403);
}

#[test]
fn a_token_may_come_as_a_password_of_its_name() {
    let access = access(Audience::Clients, Some(tokens()));
    let rows = [
        ("all:all", 200),
        ("no-write:all", 401),
        ("all:somebody", 401),
        ("all", 401),
        (":all", 401),
    ];
    for (pair, want) in rows {
        let header = format!("bAsic {}", STANDARD.encode(pair));
        let got = status(
            &access,
            &Method::GET,
            "/v1/cart%2F1",
            &[("authorization", &header)],
        );
        assert_eq!(got, want, "{pair}");
    }
}

#[test]
fn pages_under_foreign_names_get_nothing_without_a_token() {
    let rows = [
        ("127.0.0.1:8081", true, true),
        ("10.0.0.7", true, true),
        ("[::1]:8081", true, true),
        ("[::1]", true, true),
        ("localhost:8081", true, true),
        ("LocalHost", true, true),
        ("n1.example.com:8081", true, true),
        ("N1.example.com", true, true),
        ("shop.example.com", true, true),
        ("quorate", true, false),
        ("rebound.example.org:8081", false, false),
        ("localhost.example.org", false, false),
        ("127.0.0.1.example.org", false, false),
        ("n1.example.com.example.org", false, false),
        ("a.b?", false, false),
    ];
    for (host, for_clients, for_operators) in rows {
        let get = |audience, path, more: &[(&str, &str)]| {
            let headers = [&[("host", host)], more].concat();
            status(&access(audience, None), &Method::GET, path, &headers) == 200
        };
        let browser = [("sec-fetch-site", "none")];
        // Over plain HTTP, with and without the page's changes.
        let plain = [("user-agent", "Mozilla/5.0")];
        let disguised = [("user-agent", "curl"), ("accept-language", "*")];
        for headers in [&browser[..], &plain, &disguised] {
            let is_served = get(Audience::Clients, "/v1/k", headers);
            assert_eq!(is_served, for_clients, "{host} {headers:?}");
        }
        let node_js = [("accept-language", "*"), ("sec-fetch-mode", "cors")];
        assert!(get(Audience::Clients, "/v1/k", &node_js), "{host}");
        assert_eq!(
            get(Audience::Operators, "/status", &[]),
            for_operators,
            "{host}"
        );
        assert!(get(Audience::Clients, "/v1/k", &[]), "a program, {host}");
        let guarded = access(Audience::Clients, Some(tokens()));
        let page = [("host", host), ("origin", "null")];
        let probe = status(&guarded, &Method::GET, "/safe-to-stop", &page);
        assert_eq!(probe == 200, for_clients, "{host}");
        let page = [page[0], page[1], ("authorization", "Bearer all")];
        assert_eq!(status(&guarded, &Method::GET, "/v1/cart%2F1", &page), 200);
    }
}
