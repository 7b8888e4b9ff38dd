//! What a client gets: a pod's answer as it comes, or a plain word of why there is none.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use http::{Response, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::pool::Busy;
use crate::visits::Visit;

/// The body of an answer.
pub enum Answer {
    /// A pod's, which is busy with it until its end.
    Streamed {
        body: Incoming,
        /// When it is cut off.
        deadline: Option<Pin<Box<tokio::time::Sleep>>>,
        _busy: Busy,
        _visit: Option<Visit>,
    },
    Own(Option<Bytes>),
}

impl Answer {
    /// The client's request is under way until its answer has been sent.
    pub fn during(mut self, visit: Option<Visit>) -> Answer {
        if let Answer::Streamed { _visit: held, .. } = &mut self {
            *held = visit;
        }
        self
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut *self {
            Answer::Streamed { body, deadline, .. } => {
                if deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(context).is_ready()) {
                    return Poll::Ready(Some(Err("the answer takes longer than its route allows".into())));
                }
                Pin::new(body).poll_frame(context).map_err(Into::into)
            }
            Answer::Own(words) => Poll::Ready(words.take().map(|words| Ok(Frame::data(words)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Answer::Streamed { body, .. } => body.is_end_stream(),
            Answer::Own(words) => words.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Answer::Streamed { body, .. } => body.size_hint(),
            Answer::Own(words) => SizeHint::with_exact(words.as_ref().map_or(0, |words| words.len() as u64)),
        }
    }
}

/// Why a client gets no pod's answer. It is told what it can do something about, the log tells the rest.
#[derive(Debug)]
pub struct Refusal {
    pub status: StatusCode,
    pub words: String,
    /// Where to ask instead.
    pub location: Option<HeaderValue>,
}

impl Refusal {
    pub fn new(status: StatusCode, words: impl Into<String>) -> Refusal {
        Refusal { status, words: words.into(), location: None }
    }

    pub fn response(self) -> Response<Answer> {
        let mut response = Response::new(Answer::Own(Some(format!("{}\n", self.words).into())));
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
        if let Some(location) = self.location {
            response.headers_mut().insert(LOCATION, location);
        }
        response
    }
}
