//! `/usage`: the keys and bytes under a prefix, for the whole cluster.

use actix_web::HttpRequest;
use serde_json::json;

use super::api::{AdminApi, Answer, Api, names};
use crate::dynamo::key::{PARTITIONS, longest_key};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::usage::{UsageQuery, UsageReport};
use crate::http::access::caller_of;
use crate::http::answer::line;
use crate::http::api_error::{ApiError, Code, excerpt};
use crate::http::listing::name;
use crate::http::request_parts::{parameters, positive};
use crate::security::tokens::Grant;

/// The default number of groups in an answer, and the largest. A higher limit is reduced to it.
const DEFAULT_LIMIT: usize = 20;
const MAX_LIMIT: usize = 1000;

pub(super) async fn usage(request: HttpRequest, api: Api) -> Answer {
    let (query, limit) = parse(&request)?;
    if let Some(caller) = caller_of(&request) {
        let allowed = caller.authorize(Grant::Read, Some(&query.prefix));
        allowed.map_err(|refused| Code::Forbidden.saying(refused.to_string()))?;
    }
    let (mut report, silent) = survey(&api, query.clone()).await?;
    report.keep_largest(limit);
    let groups = report.ranked().into_iter().map(|(group, sum)| {
        let field = if query.is_folder(&group) {
            "prefix"
        } else {
            "key"
        };
        json!({field: name(&group), "keys": sum.keys, "bytes": sum.bytes})
    });
    Ok(line(&json!({
        "prefix": name(&query.prefix),
        "total": report.total(),
        "groups": groups.collect::<Vec<_>>(),
        "other": report.other,
        "tombstones": report.tombstones,
        "sampled": report.partitions != u64::from(PARTITIONS),
        "partitions": report.partitions,
        "silent": names(&silent),
    })))
}

/// The figures of the whole cluster, estimated if need be, and the members that have given none.
pub(super) async fn survey(
    api: &AdminApi,
    query: UsageQuery,
) -> Result<(UsageReport, Vec<NodeId>), ApiError> {
    api.ring()?;
    let (mut all, mut silent) = (UsageReport::default(), Vec::new());
    for (member, report) in api.node.survey(move |it| it.usage(query)).await? {
        match report {
            Some(report) => all.merge(report),
            None => silent.push(member),
        }
    }
    if all.partitions == 0 {
        let message =
            "No member has scanned a partition in time: try again, or use a longer prefix";
        return Err(Code::Overloaded.saying(message.to_owned()));
    }
    all.extrapolate(PARTITIONS.into());
    Ok((all, silent))
}

fn parse(request: &HttpRequest) -> Result<(UsageQuery, usize), ApiError> {
    let mut query = UsageQuery {
        delimiters: "/:".into(),
        ..UsageQuery::default()
    };
    let (mut limit, mut given) = (DEFAULT_LIMIT, Vec::new());
    for parameter in parameters(&request.query_string().replace('+', "%20")) {
        let (name, value) = parameter?;
        match &name[..] {
            b"prefix" if value.len() <= longest_key(&value) => query.prefix = value.into(),
            b"prefix" => {
                return Err(Code::ParameterInvalid
                    .about("prefix must not be longer than a key, 1024 bytes"));
            }
            b"delimiter" if value.len() == 1 => query.delimiters = value.into(),
            b"delimiter" => return Err(Code::ParameterInvalid.about("delimiter must be one byte")),
            b"limit" => limit = positive("limit", &value)?.min(MAX_LIMIT),
            other => return Err(Code::ParameterUnknown.about(excerpt(other))),
        }
        if given.contains(&name) {
            return Err(Code::ParameterRepeated.about(excerpt(&name)));
        }
        given.push(name);
    }
    Ok((query, limit))
}
