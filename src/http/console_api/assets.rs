//! The console's files, embedded in the program. A content security policy forbids external and
//! inline resources.

use actix_web::{HttpRequest, HttpResponse};

use crate::http::api_error::{ApiError, Code};

/// No inline script or style, no other origin, no framing. Values may be shown as images.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
    connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

const PAGE: (&str, &str) = ("/", include_str!("../console/index.html"));

/// The files of the page, by their paths.
const ASSETS: [(&str, &str); 31] = [
    ("/console/style.css", include_str!("../console/style.css")),
    ("/console/icon.svg", include_str!("../console/icon.svg")),
    ("/console/app.js", include_str!("../console/app.js")),
    ("/console/api.js", include_str!("../console/api.js")),
    ("/console/changes.js", include_str!("../console/changes.js")),
    ("/console/confirm.js", include_str!("../console/confirm.js")),
    ("/console/copies.js", include_str!("../console/copies.js")),
    ("/console/dom.js", include_str!("../console/dom.js")),
    ("/console/editors.js", include_str!("../console/editors.js")),
    ("/console/entries.js", include_str!("../console/entries.js")),
    ("/console/events.js", include_str!("../console/events.js")),
    (
        "/console/explorer.js",
        include_str!("../console/explorer.js"),
    ),
    ("/console/export.js", include_str!("../console/export.js")),
    ("/console/figures.js", include_str!("../console/figures.js")),
    ("/console/graphs.js", include_str!("../console/graphs.js")),
    ("/console/import.js", include_str!("../console/import.js")),
    ("/console/keys.js", include_str!("../console/keys.js")),
    ("/console/live.js", include_str!("../console/live.js")),
    ("/console/members.js", include_str!("../console/members.js")),
    ("/console/pager.js", include_str!("../console/pager.js")),
    ("/console/pattern.js", include_str!("../console/pattern.js")),
    ("/console/record.js", include_str!("../console/record.js")),
    ("/console/redis.js", include_str!("../console/redis.js")),
    ("/console/ring.js", include_str!("../console/ring.js")),
    ("/console/sites.js", include_str!("../console/sites.js")),
    ("/console/strong.js", include_str!("../console/strong.js")),
    ("/console/top.js", include_str!("../console/top.js")),
    ("/console/types.js", include_str!("../console/types.js")),
    ("/console/values.js", include_str!("../console/values.js")),
    ("/console/verdict.js", include_str!("../console/verdict.js")),
    ("/console/zones.js", include_str!("../console/zones.js")),
];

fn find(path: &str) -> Option<&'static str> {
    let mut all = ASSETS.iter().chain([&PAGE]);
    all.find(|(known, _)| *known == path).map(|(_, body)| *body)
}

pub(super) async fn asset(request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let path = request.uri().path();
    let body = find(path).ok_or(Code::NoSuchResource)?;
    let kind = match path.rsplit_once('.') {
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some(_) | None => "text/html; charset=utf-8",
    };
    Ok(HttpResponse::Ok()
        .content_type(kind)
        .insert_header(("content-security-policy", POLICY))
        .insert_header(("x-content-type-options", "nosniff"))
        .insert_header(("referrer-policy", "no-referrer"))
        .insert_header(("cross-origin-resource-policy", "same-origin"))
        // The next request may reach another version of the program.
        .insert_header(("cache-control", "no-cache"))
        .body(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The browser would block anything that the policy forbids.
    #[test]
    fn the_page_has_nothing_inline_and_asks_nobody_else() {
        for asset in ASSETS.iter().chain([&PAGE]) {
            let (path, body) = asset;
            for forbidden in [
                " style=",
                "<style",
                "javascript:",
                "innerHTML",
                "eval(",
                "//cdn",
            ] {
                assert!(!body.contains(forbidden), "{path}: {forbidden}");
            }
            let own = body.replace("http://www.w3.org/", "");
            assert!(
                !own.contains("http://") && !own.contains("https://"),
                "{path}"
            );
        }
        let scripts = PAGE.1.matches("<script").count();
        assert_eq!(
            scripts,
            PAGE.1.matches("src=\"/console/app.js\"></script>").count()
        );
        assert!(!PAGE.1.contains(" on"), "a handler in the page");
    }

    #[test]
    fn every_file_that_the_page_names_is_there() {
        for asset in ASSETS.iter().chain([&PAGE]) {
            for named in asset.1.split(['"', '\'']) {
                let module = named
                    .strip_prefix("./")
                    .map(|file| format!("/console/{file}"));
                let path = module.unwrap_or_else(|| named.to_owned());
                if path.starts_with("/console/") {
                    assert!(find(&path).is_some(), "{}: {path}", asset.0);
                }
            }
        }
    }
}
