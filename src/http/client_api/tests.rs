//! What the client listener does not serve.

use std::sync::Arc;

use actix_web::ResponseError;
use actix_web::body::to_bytes;
use actix_web::test::{TestRequest, call_service, init_service, read_body_json};
use serde_json::Value;

use super::*;
use crate::actors::requests::admission::tests::node_handle;
use crate::actors::requests::request::Applied;
use crate::dynamo::fixture::id;
use crate::dynamo::quorum::Shortfall;
use crate::dynamo::record::State;
use crate::dynamo::record::Unfit;
use crate::dynamo::ring::ClusterId;
use crate::dynamo::update::RefusalKind;
use crate::dynamo::version::Clock;
use crate::http::access::Audience;
use crate::testing::fake::{Stage, key, quiet};

pub(super) fn api(stage: &Stage) -> ClientApi {
    ClientApi {
        node: node_handle(stage),
        limits: Limits::default(),
        log: quiet(),
        requests: Arc::default(),
        many_turns: Arc::new(Semaphore::new(1)),
        access: Access {
            tokens: None,
            audience: Audience::Clients,
            hosts: Vec::new(),
        },
    }
}

/// The log and the client are told the same.
#[actix::test]
async fn every_failure_has_one_name_for_clients_and_logs() {
    let api = api(&Stage::new(&["a"], None));
    let (key, clocks) = (
        key("k"),
        ClockCodec::new(&[b"a secret of some length"], ClusterId(1)),
    );
    let (state, acks) = (State::default(), Acks::default());
    let short = Shortfall { needed: 2, got: 1 };
    let all = [
        Failure::Refused(RefusalKind::AlreadyExists.of(state.clone()), acks),
        Failure::Refused(RefusalKind::NotFound(Clock::of(&state).into()).into(), acks),
        Failure::Refused(RefusalKind::TooManySiblings.of(state), acks),
        Failure::Refused(RefusalKind::RequestReused.into(), Acks::default()),
        Failure::short_of(short, Applied::No),
        Failure::short_of(short, Applied::Unknown),
        Failure::DeadlineExceeded(Applied::Unknown),
        Failure::Overloaded,
        Failure::NotServing,
        Failure::TimeUnknown,
        Failure::Refused(
            RefusalKind::Unfit(Unfit::NoNumber("name".to_owned())).into(),
            Acks::default(),
        ),
        Failure::Refused(RefusalKind::Unfit(Unfit::Overflow).into(), Acks::default()),
        Failure::Refused(
            RefusalKind::Unfit(Unfit::TooManyEntries).into(),
            Acks::default(),
        ),
        Failure::StorageFull(Applied::Unknown),
        Failure::AwaitsLevel(id("b")),
    ];
    for failure in all {
        let (code, applied) = (failure.code(), failure.applied());
        let told = api.refusal(failure, true, |clock| clocks.encode(&key, clock));
        assert_eq!(told.code().as_str(), code);
        assert!(is_of_operation(told.code()), "{code}");
        let body = to_bytes(told.error_response().into_body()).await.unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(
            body["outcome"] == "unknown",
            applied == Applied::Unknown,
            "{code}"
        );
    }
    assert!(!is_of_operation(Code::ClockRequired));
}

/// Seed defect 11: routes between nodes were open to every client.
#[actix::test]
async fn seed_defect_11_no_internal_route_on_the_client_listener() {
    let mut stage = Stage::new(&["a"], None);
    let app = init_service(app(api(&stage))).await;
    let paths = [
        "/peer/v1/batch",
        "/peer/v1/ping",
        "/peer/v1/ring",
        "/peer/v1/pull",
        "/peer/v1/hello",
        "/status",
        "/ring",
        "/ring/k",
        "/replica/k",
        "/metrics",
        "/",
    ];
    for path in paths {
        for call in [TestRequest::get(), TestRequest::post()] {
            let answer = call_service(&app, call.uri(path).to_request()).await;
            assert_eq!(answer.status(), StatusCode::NOT_FOUND, "{path}");
            let body: Value = read_body_json(answer).await;
            assert_eq!(body["code"], "no_such_resource", "{path}");
        }
    }
    stage.assert_quiet();
}
