//! One question to a webhook's server: JSON by HTTPS, over a connection that is kept for the next one, with a bound for the time and the size of the answer.

use super::lines::Sender;
use super::{Connection, Place, Reach, trust};
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use skiff_api::status::Status;
use skiff_api::webhook::{self, Endpoint};
use std::error::Error;
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// What is asked, and how much of an answer is taken.
#[derive(Clone, Debug)]
pub struct Question {
    pub body: Bytes,
    pub seconds_max: u64,
    pub answer_bytes_max: usize,
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unanswered {
    /// The code with which the server refused; 503 where there was none.
    pub code: u16,
    /// In upstream's words.
    pub why: String,
}

impl Reach {
    /// Asks, and gives the body of the answer.
    pub async fn post(&self, endpoint: &Endpoint, question: &Question) -> Result<Bytes, Unanswered> {
        let within = Duration::from_secs(question.seconds_max);
        let unreached = |why: String| Unanswered { code: 503, why: endpoint.unreached(question.seconds_max, why) };
        let answered = tokio::time::timeout(within, async {
            let (sender, response) = self.send(endpoint, question).await.map_err(unreached)?;
            let code = response.status().as_u16();
            let body = Limited::new(response.into_body(), question.answer_bytes_max).collect().await;
            let body = body.map_err(|error| unreached(read_problem(&*error, question.answer_bytes_max)))?.to_bytes();
            self.lines.keep(endpoint, sender);
            match code {
                200..=206 => Ok(body),
                code => {
                    let said: String = String::from_utf8_lossy(&body).trim().chars().take(2048).collect();
                    Err(Unanswered { code, why: webhook::refusal(code, &said) })
                }
            }
        });
        answered.await.unwrap_or_else(|_| Err(unreached("context deadline exceeded".into())))
    }

    /// Sends over a connection that waits, or over a new one where there is none, or where the server has closed it meanwhile.
    async fn send(&self, endpoint: &Endpoint, question: &Question) -> Result<(Sender, Response<Incoming>), String> {
        while let Some(mut kept) = self.lines.take(endpoint) {
            if kept.ready().await.is_ok()
                && let Ok(response) = kept.send_request(request(endpoint, question)?).await
            {
                return Ok((kept, response));
            }
        }
        let mut sender = self.connect(endpoint).await?;
        let response = sender.send_request(request(endpoint, question)?).await.map_err(|error| cause(&error))?;
        Ok((sender, response))
    }

    async fn connect(&self, endpoint: &Endpoint) -> Result<Sender, String> {
        let tls = self.lines.tls(endpoint)?;
        let name = ServerName::try_from(endpoint.server_name.clone()).map_err(|error| error.to_string())?;
        let connection = self.dial(&place(endpoint)).await.map_err(|status| undialled(&status))?;
        let connected = TlsConnector::from(tls).connect(name, connection).await;
        let stream = connected.map_err(|error| trust::told(&error, &endpoint.server_name))?;
        let stream: Connection = Box::new(stream);
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| cause(&error))?;
        // It ends when nobody holds the sender any more.
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!("a connection to a webhook ended: {}", cause(&error));
            }
        });
        Ok(sender)
    }
}

fn read_problem(error: &(dyn Error + Send + Sync + 'static), bytes_max: usize) -> String {
    match error.is::<LengthLimitError>() {
        true => format!("the answer has more than {bytes_max} bytes"),
        false => cause(error),
    }
}

fn request(endpoint: &Endpoint, question: &Question) -> Result<Request<Full<Bytes>>, String> {
    let mut request = Request::builder()
        .method(Method::POST)
        .uri(endpoint.target(question.seconds_max))
        .header(HOST, endpoint.authority())
        .header(USER_AGENT, "kube-apiserver-admission")
        .header(CONTENT_TYPE, "application/json")
        .header(ACCEPT, "application/json, */*");
    if !endpoint.credentials.token.is_empty() {
        request = request.header(AUTHORIZATION, format!("Bearer {}", endpoint.credentials.token));
    }
    request.body(Full::new(question.body.clone())).map_err(|error| error.to_string())
}

fn place(endpoint: &Endpoint) -> Place {
    match endpoint.place.clone() {
        webhook::Place::Address { host, port } => Place::Address { host, port },
        webhook::Place::Service { namespace, name, port } => Place::Service { namespace, name, port: port.to_string() },
    }
}

/// As upstream tells of a Service that is not there: with the word for one.
fn undialled(status: &Status) -> String {
    match &status.details {
        Some(details) if status.code() == 404 && details.kind == "services" => {
            format!("service {:?} not found", details.name)
        }
        _ => status.message.clone(),
    }
}

/// What is at the bottom of an error.
pub(super) fn cause(error: &(dyn Error + 'static)) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    deepest.to_string()
}
