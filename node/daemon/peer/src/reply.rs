//! Sends the responses to calls.

use futures::StreamExt;
use starling_api::{ApiError, ItemStream};
use starling_net::CallReply;
use starling_wire::codec;

use crate::call::Call;

/// Maximum size of a response chunk in bytes.
const PIECE: usize = 256 * 1024;

/// Sends a complete response.
pub async fn respond<C: Call<Reply: serde::Serialize>>(
    reply: CallReply,
    answer: &Result<C::Reply, ApiError>,
) {
    send(reply, &C::reply(answer)).await;
}

pub async fn send(mut reply: CallReply, bytes: &[u8]) {
    for piece in bytes.chunks(PIECE) {
        if reply.send(piece.to_vec()).await.is_err() {
            return;
        }
    }
    let _ = reply.finish().await;
}

/// Streams a response until it ends or the caller disconnects.
pub async fn respond_with_stream<C: Call<Reply = ItemStream<T>>, T: serde::Serialize>(
    mut reply: CallReply,
    mut stream: C::Reply,
) {
    loop {
        let item = tokio::select! {
            item = stream.next() => item,
            () = reply.caller_gone() => return,
        };
        let Some(item) = item else { break };
        if reply.send(codec::encode(&item)).await.is_err() {
            return;
        }
    }
    let _ = reply.finish().await;
}
