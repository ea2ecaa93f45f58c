//! The receiving end of a WebSocket that carries batches; see `actors/peers/streams.rs`.
//!
//! Each batch is checked as if it had been posted with the head that opened the stream. A Close frame
//! promises that nothing after the last reply was handled.
//!
//! A link of the shard begins with the same upgrade and checks, and then leaves the listener. So does one from another site.

use std::pin::pin;
use std::time::Duration;

use actix_codec::Framed;
use actix_http::body::BodySize;
use actix_http::ws::{self, Frame, Message, ProtocolError};
use actix_http::{Request, RequestHead, Response, StatusCode, h1};
use futures_util::{SinkExt, StreamExt};
use tokio::time::sleep;

use super::intake::BatchIntake;
use super::{admitted_batch, check};
use crate::actors::handles::guest_door::GuestDoor;
use crate::actors::handles::peer_handle::PeerHandle;
use crate::actors::peers::duplex::{AcceptedDuplex, Duplex};
use crate::actors::peers::frames::{Arrival, BatchCodec, after_sending};
use crate::actors::shard::links::LinkPurpose;
use crate::actors::sites::link::envelope_in;
use crate::connections::TimedStream;
use crate::security::stream::Stream;
use crate::wire::peer::BATCH_PATH;

/// Closes streams whose caller has gone. A live caller replaces its stream much sooner.
const LIFETIME: Duration = Duration::from_secs(75);

/// An upgrade request and its connection.
pub(in crate::http) type Upgrade = (Request, Framed<TimedStream<Stream>, h1::Codec>);

/// Who may upgrade the connections of a listener.
#[derive(Clone)]
pub enum UpgradeTaker {
    Peers(Box<PeerHandle>),
    Sites(Box<GuestDoor>),
}

impl UpgradeTaker {
    pub(in crate::http) async fn serve(
        &self,
        upgrade: Upgrade,
        stopping: impl Future<Output = ()>,
    ) -> Result<(), ProtocolError> {
        match self {
            Self::Peers(node) => serve_stream(node, upgrade, stopping).await,
            Self::Sites(door) => serve_guest(door, upgrade).await,
        }
    }
}

async fn serve_guest(door: &GuestDoor, (request, mut http): Upgrade) -> Result<(), ProtocolError> {
    let caller = envelope_in(request.path()).zip(http.io_ref().inner().peer_key());
    let guest = caller.and_then(|(it, key)| Some((it.from.clone(), door.admit(it, key)?)));
    let (Some((site, is_trusted)), Ok(mut accept)) = (guest, ws::handshake(request.head())) else {
        let refusal = Response::new(StatusCode::FORBIDDEN).drop_body();
        return Ok(http
            .send(h1::Message::Item((refusal, BodySize::Sized(0))))
            .await?);
    };
    http.send(h1::Message::Item((
        accept.finish().drop_body(),
        BodySize::Sized(0),
    )))
    .await?;
    let parts = http.into_parts();
    let duplex = Duplex::new(parts.io.into_inner(), parts.read_buf.freeze(), is_trusted);
    actix::spawn(door.clone().serve(site, duplex));
    Ok(())
}

/// Answers batches until the caller ends the stream, or the node stops.
async fn serve_stream(
    node: &PeerHandle,
    (request, mut http): Upgrade,
    stopping: impl Future<Output = ()>,
) -> Result<(), ProtocolError> {
    let (head, activity) = (request.head(), http.io_ref().activity());
    let key = http.io_ref().inner().peer_key();
    let link = node
        .shard
        .as_ref()
        .zip(LinkPurpose::of_path(request.path()));
    let answer = match (check(node, head, key.as_ref()), ws::handshake(head)) {
        _ if request.path() != BATCH_PATH && link.is_none() => Response::not_found().drop_body(),
        (Err(refusal), _) => Response::new(refusal.0).drop_body(),
        (Ok(()), Ok(mut accept)) => accept.finish().drop_body(),
        (Ok(()), _) => Response::bad_request().drop_body(),
    };
    let is_accepted = answer.status() == StatusCode::SWITCHING_PROTOCOLS;
    http.send(h1::Message::Item((answer, BodySize::Sized(0))))
        .await?;
    if !is_accepted {
        return Ok(());
    }
    if let Some((shard, purpose)) = link {
        shard.accept(purpose, into_duplex(node.clone(), head.clone(), http));
        return Ok(());
    }
    let mut frames = http.replace_codec(BatchCodec::new(ws::Codec::new()));
    let (mut stopping, mut too_old) = (pin!(stopping), pin!(sleep(LIFETIME)));
    loop {
        let mut intake = BatchIntake::new(&node.traffic);
        let arrival = async {
            match frames.next().await {
                Some(Ok(Arrival::Announced(bytes))) => intake.receive(bytes, frames.next()).await,
                whole => Some(whole),
            }
        };
        let arrival = tokio::select! {
            biased;
            arrival = arrival => arrival,
            () = &mut stopping => break,
            () = &mut too_old => break,
        };
        let Some(arrival) = arrival else { break };
        let Some(Arrival::Frame(Frame::Binary(body))) = arrival.transpose()? else {
            return Ok(());
        };
        intake.received(body.len());
        let is_evicted = activity.serving();
        let batch =
            check(node, head, key.as_ref()).and_then(|()| admitted_batch(node, head, &body));
        let (Ok(batch), false) = (batch, is_evicted) else {
            break;
        };
        let Ok(reply) = node.batch(batch).await.map(|reply| reply.encode()) else {
            // No Close frame: the batch may have been applied.
            return Ok(());
        };
        drop((body, intake));
        activity.answering();
        let bytes = reply.len();
        let _unsent = node.traffic.batch_replies.charge(bytes);
        frames.send(Message::Binary(reply.into())).await?;
        frames = after_sending(frames, bytes);
    }
    frames.send(Message::Close(None)).await
}

/// The link ends once its upgrade would be refused.
fn into_duplex(
    node: PeerHandle,
    head: RequestHead,
    http: Framed<TimedStream<Stream>, h1::Codec>,
) -> AcceptedDuplex {
    let parts = http.into_parts();
    let key = parts.io.inner().peer_key();
    let is_trusted = move || check(&node, &head, key.as_ref()).is_ok();
    Duplex::accepted(parts.io.into_inner(), parts.read_buf.freeze(), is_trusted)
}
