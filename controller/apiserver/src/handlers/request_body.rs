//! Reads a request body within the size limit, the timeout and the memory budget.

use super::state::State;
use crate::components::call::Body as CallBody;
use crate::protocol::memory_budget::{self, BODY_BYTES_MAX, BodyReservation};
use axum::body::Body;
use bytes::BytesMut;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Body as _;
use skiff_api::status::Status;

/// Reads a body from `user`. Memory is reserved up front if the length is known, otherwise chunk by chunk.
pub async fn body(body: Body, media: &str, user: &str, state: &State) -> Result<(CallBody, BodyReservation), Status> {
    let length =
        body.size_hint().exact().and_then(|size| usize::try_from(size).ok()).filter(|size| *size <= BODY_BYTES_MAX);
    // Reserve all at once: several partial reservations could deadlock.
    let mut reservation = match length {
        Some(size) if size > 0 => state.body_budget.take(user, size * memory_budget::PARSED_SIZE_FACTOR).await?,
        _ => BodyReservation::default(),
    };

    let mut bytes = BytesMut::new();
    let mut body = Limited::new(body, BODY_BYTES_MAX);
    let reading = tokio::time::timeout(state.config.limits.body, async {
        while let Some(frame) = body.frame().await {
            let frame = match frame {
                Ok(frame) => frame,
                Err(error) if error.downcast_ref::<http_body_util::LengthLimitError>().is_some() => {
                    return Err(Status::too_large(&format!("limit is {BODY_BYTES_MAX}")));
                }
                Err(error) => return Err(Status::bad_request(format!("failed to read the request body: {error}"))),
            };
            if let Some(data) = frame.data_ref() {
                if length.is_none() {
                    let parsed_size = data.len() * memory_budget::PARSED_SIZE_FACTOR;
                    reservation.add(state.body_budget.take(user, parsed_size).await?);
                }
                bytes.extend_from_slice(data);
            }
        }
        Ok(())
    });

    match reading.await {
        Ok(result) => result?,
        Err(_) => return Err(Status::timeout("timed out reading the request body", 1)),
    }

    if bytes.is_empty() {
        return Ok((CallBody::Empty, reservation));
    }
    let media = if media.is_empty() { "application/json" } else { media };
    Ok((CallBody::Raw { bytes: bytes.freeze(), media: media.to_string() }, reservation))
}
