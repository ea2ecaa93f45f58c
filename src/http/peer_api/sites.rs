//! The site listener, for the calls of other sites. It has its own secret, and only these two paths beside the upgrade in `stream.rs`.

use actix_web::{Error, HttpRequest, HttpResponse, web};

use super::{BODY_TIMEOUT, CallRefusal, StatusCode, decoded, reply};
use crate::actors::handles::site_handle::SiteHandle;
use crate::http::body;
use crate::limits::MAX_PEER_MESSAGE_BYTES;
use crate::security::peers::PeerKey;
use crate::wire::site::{INVITATION_PATH, SITE_PATH};

/// A site may be far away, and its link slow.
const SLOW_LINK: u32 = 4;

/// Answers one call. The key is checked each time, since its secret may have been removed after the
/// handshake.
pub async fn serve(
    site: web::Data<SiteHandle>,
    request: HttpRequest,
    payload: web::Payload,
) -> Result<HttpResponse, Error> {
    let entrance = site.link.board().lock().entrance.clone();
    if !entrance
        .zip(request.conn_data::<PeerKey>())
        .is_some_and(|(it, key)| it.identity.accepts_key(key))
    {
        let why = "the caller does not have the secret of the sites".to_owned();
        return Err(CallRefusal(StatusCode::UNAUTHORIZED, why).into());
    }
    // A large body waits for memory, as that of a client does.
    let body = body::read(
        request.headers(),
        payload,
        MAX_PEER_MESSAGE_BYTES,
        SLOW_LINK * BODY_TIMEOUT,
    )
    .await?;
    Ok(match request.path() {
        SITE_PATH => reply(site.answer(decoded(&body)?).await),
        INVITATION_PATH => site
            .invitation()
            .map_err(|why| CallRefusal(StatusCode::SERVICE_UNAVAILABLE, why.to_string()))
            .and_then(reply),
        _ => Err(CallRefusal(
            StatusCode::NOT_FOUND,
            "no such call".to_owned(),
        )),
    }?)
}
