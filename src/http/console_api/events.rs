//! `/events`: what happens at this node, as server-sent events.

use std::time::Duration;

use actix::Addr;
use actix_web::web::Bytes;
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::stream::unfold;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::timeout;

use crate::actors::handles::watcher::{ConsoleEvent, SubscribeToEvents, Subscription, Watcher};
use crate::http::api_error::{ApiError, Code};
use crate::http::request_parts::parameter;

/// The interval of keep-alive messages.
const SILENCE: Duration = Duration::from_secs(10);
const SIGN_OF_LIFE: &str = ":\n\n";

pub(super) async fn events(
    request: HttpRequest,
    watcher: web::Data<Addr<Watcher>>,
) -> Result<HttpResponse, ApiError> {
    // The number of the last event that is known already.
    let after = request.uri().query().map_or(Ok(0), |query| {
        let number = parameter("after", query)?.parse();
        number.map_err(|_no_number| Code::ParameterInvalid.about("after"))
    })?;
    let subscribed = watcher.send(SubscribeToEvents { after }).await;
    let Ok(Some(Subscription { recent, coming })) = subscribed else {
        return Err(Code::Overloaded.into());
    };
    let first = SIGN_OF_LIFE.to_owned() + &recent.iter().map(block).collect::<String>();
    let rest = unfold((Some(first), coming), |(first, mut coming)| async move {
        let block = match first {
            Some(first) => first,
            None => next(&mut coming).await?,
        };
        Some((Ok::<_, std::io::Error>(Bytes::from(block)), (None, coming)))
    });
    Ok(HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header(("cache-control", "no-store"))
        .insert_header(("x-accel-buffering", "no"))
        .streaming(rest))
}

/// The next event or keep-alive; `None` when the node is stopping.
async fn next(coming: &mut Receiver<ConsoleEvent>) -> Option<String> {
    match timeout(SILENCE, coming.recv()).await {
        Ok(Ok(event)) => Some(block(&event)),
        Ok(Err(RecvError::Closed)) => None,
        // Some were missed, or there were none.
        Ok(Err(RecvError::Lagged(_))) | Err(_) => Some(SIGN_OF_LIFE.to_owned()),
    }
}

fn block(ConsoleEvent { seq, text }: &ConsoleEvent) -> String {
    format!("id: {seq}\ndata: {text}\n\n")
}
