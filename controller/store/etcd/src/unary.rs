//! Fast path for the most frequent unary etcd gRPC calls, bypassing tonic's generated server.
//!
//! Compared with tonic's generated server, it avoids an 8 KiB buffer in each direction and moving large futures, a
//! third of the cost of an empty call. A request is decoded in its receive buffer, and a response is one exactly sized
//! chunk.

use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::fmt::Display;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use tonic::{Request, Response, Status};

/// Size of the gRPC message prefix: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// A response body from the fast path or from tonic.
pub enum ResponseBody {
    Unary { message: Option<Bytes>, ended: bool },
    General(tonic::body::Body),
}

/// Serves a call whose message has at most `limit` bytes.
pub async fn serve<Q, A, F>(
    request: http::Request<Incoming>,
    limit: usize,
    call: impl FnOnce(Request<Q>) -> F,
) -> http::Response<ResponseBody>
where
    Q: prost::Message + Default,
    A: prost::Message,
    F: Future<Output = Result<Response<A>, Status>>,
{
    let handled = async {
        let message = receive(request.into_body(), limit).await?;
        let message = Q::decode(message).map_err(|error| Status::internal(format!("decoding the request: {error}")))?;
        call(Request::new(message)).await
    };

    match handled.await {
        Ok(reply_message) => {
            let reply_message = reply_message.into_inner();
            let len = reply_message.encoded_len();
            let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + len);
            bytes.put_u8(0);
            bytes.put_u32(len as u32);
            reply_message.encode_raw(&mut bytes);

            let mut response = http::Response::new(ResponseBody::Unary { message: Some(bytes.freeze()), ended: false });
            let grpc = HeaderValue::from_static("application/grpc");
            response.headers_mut().insert(header::CONTENT_TYPE, grpc);
            response
        }
        Err(status) => status.into_http::<tonic::body::Body>().map(ResponseBody::General),
    }
}

/// The one message of a request.
async fn receive(body: impl Body<Data = Bytes, Error: Display>, limit: usize) -> Result<Bytes, Status> {
    let mut body = pin!(body);
    let mut first = Bytes::new();
    let mut joined = BytesMut::new();

    while let Some(frame) = poll_fn(|cx| body.as_mut().poll_frame(cx)).await {
        let frame = frame.map_err(|error| Status::cancelled(format!("receiving the request: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if first.is_empty() && joined.is_empty() {
            first = data;
        } else {
            joined.extend_from_slice(&std::mem::take(&mut first));
            joined.extend_from_slice(&data);
        }
        if first.len().max(joined.len()) > limit + PREFIX_BYTES {
            return Err(Status::out_of_range(format!("the request is larger than the limit of {limit} bytes")));
        }
        if body.is_end_stream() {
            break;
        }
    }

    let mut message = if joined.is_empty() { first } else { joined.freeze() };
    let Some([compressed, a, b, c, d]) = message.first_chunk().copied() else {
        return Err(Status::internal("the request holds no message"));
    };
    if compressed != 0 {
        return Err(Status::unimplemented("compressed requests are not supported"));
    }

    let len = u32::from_be_bytes([a, b, c, d]) as usize;
    let message = message.split_off(PREFIX_BYTES);
    if message.len() != len {
        return Err(Status::internal("the request does not hold exactly one message"));
    }

    Ok(message)
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match self.get_mut() {
            ResponseBody::General(body) => Pin::new(body).poll_frame(cx),
            ResponseBody::Unary { message, ended } => {
                if let Some(message) = message.take() {
                    return Poll::Ready(Some(Ok(Frame::data(message))));
                }
                if std::mem::replace(ended, true) {
                    return Poll::Ready(None);
                }
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            ResponseBody::General(body) => body.is_end_stream(),
            ResponseBody::Unary { message, ended } => message.is_none() && *ended,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            ResponseBody::General(body) => body.size_hint(),
            ResponseBody::Unary { .. } => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_test_support::{assert_rests, count_polls};
    use std::time::Duration;

    struct Silent;

    impl Body for Silent {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Pending
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_complete_body_takes_one_poll_and_a_silent_one_rests() {
        let complete = ResponseBody::Unary { message: Some(Bytes::from_static(b"\0\0\0\0\x01a")), ended: false };
        let received = count_polls(Duration::from_secs(1), receive(complete, 1)).await;
        assert_eq!((received.polls, received.output.unwrap().unwrap()), (1, "a".into()));

        assert_rests(receive(ResponseBody::General(tonic::body::Body::new(Silent)), 1)).await;
    }
}
