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

/// The default number of groups in an answer.
const DEFAULT_LIMIT: usize = 20;
/// The maximum number of groups in an answer. A higher requested limit is reduced to this one.
const MAX_LIMIT: usize = 1000;

pub(super) async fn usage(request: HttpRequest, api: Api) -> Answer {
    let (query, limit) = parse(&request)?;
    if let Some(caller) = caller_of(&request) {
        let allowed = caller.authorize(Grant::Read, Some(&query.prefix));
        allowed.map_err(|refused| Code::Forbidden.saying(refused.to_string()))?;
    }
    let survey = survey(&api, query.clone()).await?;
    let mut report = survey.total();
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
        "silent": names(&survey.silent),
        "behind": names(&survey.behind),
    })))
}

/// The members' reports on some keys.
#[derive(Default)]
pub(super) struct UsageSurvey {
    pub(super) reports: Vec<UsageReport>,
    /// The report on the keys of the shard, which is extrapolated already.
    pub(super) on_shard: Option<UsageReport>,
    /// The members that have sent no report.
    pub(super) silent: Vec<NodeId>,
    /// The members that have reported on some partitions, although they may lack writes.
    pub(super) behind: Vec<NodeId>,
}

impl UsageSurvey {
    /// The figures of the whole cluster, estimated if need be.
    pub(super) fn total(&self) -> UsageReport {
        let mut all = UsageReport::default();
        self.reports.iter().for_each(|it| all.merge(it.clone()));
        all.extrapolate(PARTITIONS.into());
        match self.on_shard.clone() {
            Some(on_shard) if self.reports.is_empty() => on_shard,
            Some(on_shard) => all.beside(on_shard),
            None => all,
        }
    }
}

pub(super) async fn survey(api: &AdminApi, query: UsageQuery) -> Result<UsageSurvey, ApiError> {
    api.ring()?;
    let asked = query.clone();
    let on_shard = api.node.survey(move |it| it.shard_usage(asked));
    let (on_ring, on_shard) = tokio::join!(survey_ring(api, query), on_shard);
    let message = "The shard's leader has not answered in time: try again";
    let on_shard = on_shard?.map_err(|_silent| Code::QuorumNotMet.saying(message.to_owned()))?;
    Ok(UsageSurvey {
        on_shard,
        ..on_ring?
    })
}

async fn survey_ring(api: &AdminApi, query: UsageQuery) -> Result<UsageSurvey, ApiError> {
    if (api.node.boards.key_table(&api.node.view()))
        .is_some_and(|it| it.is_all_on_shard(&query.prefix))
    {
        return Ok(UsageSurvey::default());
    }
    let answers = api.node.survey(move |it| it.usage(query));
    let (answers, behind) = tokio::try_join!(answers, api.node.members_behind())?;
    let mut survey = UsageSurvey::default();
    for (member, report) in answers {
        match report {
            Some(report) if report.partitions > 0 => {
                survey.reports.push(report);
                (survey.behind).extend(Some(member).filter(|it| behind.contains(it)));
            }
            Some(_) => {}
            None => survey.silent.push(member),
        }
    }
    if survey.reports.is_empty() {
        let message =
            "No member has scanned a partition in time: try again, or use a longer prefix";
        return Err(Code::Overloaded.saying(message.to_owned()));
    }
    Ok(survey)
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
