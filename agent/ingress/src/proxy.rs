//! One request, from its head to its answer.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderValue};
use http::uri::{Authority, PathAndQuery};
use http::{Request, Response, StatusCode, Uri, Version};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use skiff_routing::{Filters, Protocol, Redirect, Target, Terms, Transport};
use tokio::sync::watch;

use crate::answer::{Answer, Refusal};
use crate::filters;
use crate::headers::{self, Origin};
use crate::pool::{Busy, Failure, Pod, Pool, TRIES};
use crate::site::{Choice, Site};
use crate::table::{Backend, Speaks, Table};
use crate::upload::{Progress, Upload};

/// What all requests share.
pub struct Proxy {
    pub table: watch::Receiver<Arc<Table>>,
    pub pool: Pool,
    /// Where clients are sent who should speak TLS; None where it is not served.
    pub https_port: Option<u16>,
    /// Answers by the first digit of their status.
    pub answered: [AtomicU64; 6],
    /// True when the node is about to stop. Who has something to finish before that holds a receiver.
    pub draining: watch::Sender<bool>,
}

/// What a client asks for.
struct Asked {
    /// As the client wrote it, with a port if it gave one.
    written: HeaderValue,
    /// In lower case, without a port.
    host: String,
    path: PathAndQuery,
}

fn bad(words: &str) -> Refusal {
    Refusal::new(StatusCode::BAD_REQUEST, words)
}

/// A path that leads upwards would be matched as one thing and served as another. Clients resolve it before they ask (RFC 3986, section 5.2.4).
fn leads_upwards(path: &str) -> bool {
    // Some servers decode before they resolve, take a backslash for a slash, or cut an element at a semicolon.
    let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    path.split(['/', '\\']).any(|element| matches!(element.split(';').next(), Some("." | "..")))
}

impl Asked {
    fn of<B>(request: &Request<B>) -> Result<Asked, Refusal> {
        let authority = match request.uri().authority() {
            Some(authority) => authority.clone(),
            None => {
                let host = request.headers().get(HOST).ok_or_else(|| bad("the request names no host"))?;
                Authority::try_from(host.as_bytes()).map_err(|_| bad("the Host header names no host"))?
            }
        };
        let path = request.uri().path_and_query().cloned().ok_or_else(|| bad("the request names no path"))?;
        if leads_upwards(path.path()) {
            return Err(bad("the path has . or .. in it; ask for the one that is meant"));
        }
        let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
        let written = authority.as_str().rsplit('@').next().unwrap_or_default();
        let written = HeaderValue::from_str(written).map_err(|_| bad("the request names no host"))?;
        Ok(Asked { written, host, path })
    }
}

impl Proxy {
    /// Answers a request. There is always an answer.
    pub async fn serve(&self, origin: &Origin, request: Request<Incoming>) -> Response<Answer> {
        let is_logged = tracing::enabled!(target: "access", tracing::Level::DEBUG);
        let begun = is_logged.then(|| (Instant::now(), request.method().clone()));
        let (table, mut asked, mut route) = (self.table.borrow().clone(), None, "");
        let answered = async {
            let asked = &*asked.insert(Asked::of(&request)?);
            if let Some(answer) = table.routes.challenge(asked.path.path()) {
                return Ok(Response::new(Answer::Own(Some(answer.clone().into()))));
            }
            let choice = self.choose(&table, origin, asked, &request)?;
            route = &choice.action.source;
            self.act(&table, choice, (origin, asked), request).await
        };
        let response = answered.await.unwrap_or_else(Refusal::response);
        let status = response.status().as_u16();
        self.answered[usize::from(status / 100).min(5)].fetch_add(1, Ordering::Relaxed);
        if let Some((begun, method)) = begun {
            let url = asked.map(|asked| format!("{}{}", asked.host, asked.path));
            let (port, took_ms) = (origin.entry.port, begun.elapsed().as_millis() as u64);
            tracing::debug!(target: "access", client = %origin.client, port, %method, url, route, status, took_ms);
        }
        response
    }

    /// The rule for a request.
    fn choose<'t>(
        &self,
        table: &'t Table,
        origin: &Origin,
        asked: &Asked,
        request: &Request<Incoming>,
    ) -> Result<&'t Choice, Refusal> {
        let unknown =
            || Refusal::new(StatusCode::NOT_FOUND, format!("there is no rule for {}{}", asked.host, asked.path.path()));
        let site = table.routes.site(origin.entry, &asked.host).ok_or_else(unknown)?;
        // A client may use a connection for every name in its certificate; a listener has only those that began with it.
        let other_name = origin.server_name.as_ref().filter(|name| **name != asked.host);
        let is_other = |first: &Site| !std::ptr::eq(first, site) && first.protocol.or(site.protocol).is_some();
        if site.protocol == Some(Protocol::Tls)
            || other_name.is_some_and(|name| table.routes.site(origin.entry, name).is_none_or(is_other))
        {
            return Err(Refusal::new(StatusCode::MISDIRECTED_REQUEST, "this host needs a connection of its own"));
        }
        let choice = site.find(&asked.host, request).ok_or_else(unknown)?;
        let is_exposed = site.has_tls && choice.action.terms.to_https && origin.entry.transport == Transport::Plain;
        if is_exposed && self.https_port.is_some() {
            let to = Redirect {
                scheme: Some("https".into()),
                port: self.https_port,
                status_code: Some(308),
                ..Redirect::default()
            };
            return Err(redirect(&to, choice, (origin, asked)));
        }
        Ok(choice)
    }

    /// Does what a rule says.
    async fn act(
        &self,
        table: &Table,
        choice: &Choice,
        from: (&Origin, &Asked),
        request: Request<Incoming>,
    ) -> Result<Response<Answer>, Refusal> {
        let share = filters::draw(&choice.action.shares);
        let all = [Some(&choice.action.filters), share.map(|share| &share.filters)];
        let mut response = match all.iter().flatten().find_map(|filters| filters.redirect.as_ref()) {
            Some(to) => redirect(to, choice, from).response(),
            None => {
                let target = share.and_then(|share| share.target.as_ref()).ok_or_else(|| {
                    // Clients of gRPC read 503 as UNAVAILABLE.
                    let status = if is_grpc(&request) {
                        StatusCode::SERVICE_UNAVAILABLE
                    } else {
                        StatusCode::INTERNAL_SERVER_ERROR
                    };
                    Refusal::new(status, "the route of this address has no backend that can be used")
                })?;
                let sent = self.forward(backend(table, target)?, (choice, all), from, request).await;
                sent.inspect_err(|Refusal { status, words, .. }| {
                    tracing::info!(service = %target, url = format!("{}{}", from.1.host, from.1.path), %status, "{words}");
                })?
            }
        };
        for edits in all.iter().flatten().filter_map(|filters| filters.response.as_ref()) {
            filters::edit(response.headers_mut(), edits);
        }
        Ok(response)
    }

    async fn forward(
        &self,
        backend: &Backend,
        (choice, all): (&Choice, [Option<&Filters>; 2]),
        (origin, asked): (&Origin, &Asked),
        mut request: Request<Incoming>,
    ) -> Result<Response<Answer>, Refusal> {
        let terms = &choice.action.terms;
        let length = request.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if length.is_some_and(|length| length > terms.body_bytes_max) {
            return Err(too_long(terms));
        }
        let protocol = headers::upgrade(request.headers()).filter(|_| request.version() == Version::HTTP_11);
        let client = protocol.as_ref().map(|_| hyper::upgrade::on(&mut request));
        let speaks = if is_grpc(&request) { Speaks::Http2 } else { backend.speaks };
        let (mut parts, body) = request.into_parts();
        let (body, progress) = Upload::new(body, terms.body_bytes_max);
        headers::to_pod(&mut parts.headers, origin, &asked.written);
        if let Some(protocol) = protocol {
            headers::go_on_in(&mut parts.headers, protocol);
        }
        let mut path = asked.path.clone();
        for Filters { request, rewrite, .. } in all.into_iter().flatten() {
            request.iter().for_each(|edits| filters::edit(&mut parts.headers, edits));
            let Some(rewrite) = rewrite else { continue };
            if let Some(host) = rewrite.hostname.as_ref().and_then(|host| host.parse().ok()) {
                parts.headers.insert(HOST, host);
            }
            if let Some(new) = &rewrite.path {
                path = filters::path(&asked.path, &choice.path, Some(new))
                    .parse()
                    .map_err(|_| bad("the path cannot be rewritten"))?;
            }
        }
        parts.uri = uri(speaks, path, &parts.headers)?;
        let mut deadline = terms.whole_timeout.map(|limit| Box::pin(tokio::time::sleep(limit)));
        let (response, busy) = tokio::select! {
            biased;
            sent = self.send(Request::from_parts(parts, body), &progress, (backend, speaks), terms) => sent?,
            Some(limit) = async { deadline.as_mut()?.await; terms.whole_timeout } => return Err(too_slow(limit)),
        };
        Ok(answer(response, busy, client, deadline))
    }

    /// Asks one pod after the other, until one answers or may have begun to.
    async fn send(
        &self,
        mut request: Request<Upload>,
        progress: &Arc<Progress>,
        (backend, speaks): (&Backend, Speaks),
        terms: &Terms,
    ) -> Result<(Response<Incoming>, Busy), Refusal> {
        let mut spare = repetition(&request, progress);
        let (mut tried, mut last) = (Vec::new(), String::new());
        while tried.len() < TRIES
            && let Some(pod) = self.pool.next(&backend.endpoints, &tried)
        {
            let busy = Busy::new(pod.clone());
            let answer = progress.patiently(terms.answer_timeout, Pod::send(&pod, request, speaks)).await;
            match answer.ok_or_else(|| too_slow(terms.answer_timeout))? {
                Ok(response) => return Ok((response, busy)),
                Err(Failure::NotSent { request: back, why }) => {
                    tracing::debug!(pod = %pod.at, why, "a pod takes no request; another is asked");
                    tried.push(pod.at);
                    (request, last) = (*back, why);
                }
                Err(Failure::Lost { .. }) if progress.is_too_long() => return Err(too_long(terms)),
                Err(Failure::Lost { why }) => match spare.take() {
                    // A pod that ends its idle connections may do so just when one is used.
                    Some(again) => request = again,
                    None => return Err(broken(&why)),
                },
            }
        }
        Err(broken(&last))
    }
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

fn redirect(to: &Redirect, choice: &Choice, (origin, asked): (&Origin, &Asked)) -> Refusal {
    let path = filters::path(&asked.path, &choice.path, to.path.as_ref());
    let location = filters::location(to, (headers::scheme(origin.entry), &asked.host, origin.entry.port), &path);
    let Ok(location) = HeaderValue::try_from(location) else { return bad("the path cannot be read") };
    let status = to.status_code.and_then(|code| StatusCode::from_u16(code).ok()).unwrap_or(StatusCode::FOUND);
    Refusal { location: Some(location), ..Refusal::new(status, "this is served elsewhere") }
}

fn too_slow(limit: Duration) -> Refusal {
    Refusal::new(StatusCode::GATEWAY_TIMEOUT, format!("the service did not answer within {} s", limit.as_secs_f64()))
}

fn broken(why: &str) -> Refusal {
    tracing::debug!(why, "a request is given up");
    Refusal::new(StatusCode::BAD_GATEWAY, "no pod of the service answers")
}

fn too_long(terms: &Terms) -> Refusal {
    let words = format!("the body is longer than the {} MiB that are taken here", terms.body_bytes_max >> 20);
    Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, words)
}

/// The pods behind a route.
fn backend<'t>(table: &'t Table, target: &Target) -> Result<&'t Backend, Refusal> {
    let refuse = |words: &str| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, words);
    let backend = table.backend(target).ok_or_else(|| refuse("the service of this address is not there"))?;
    match backend.endpoints.is_empty() {
        true => Err(refuse("the service of this address has no pod that is ready")),
        false => Ok(backend),
    }
}

/// A second one of a request that may be sent twice: it changes nothing, and has no body.
fn repetition(request: &Request<Upload>, progress: &Arc<Progress>) -> Option<Request<Upload>> {
    let may_be =
        request.method().is_safe() && request.body().is_end_stream() && headers::upgrade(request.headers()).is_none();
    may_be.then(|| {
        let mut again = Request::new(Upload::none(progress.clone()));
        *again.method_mut() = request.method().clone();
        *again.uri_mut() = request.uri().clone();
        *again.headers_mut() = request.headers().clone();
        again
    })
}

/// What a pod is asked for. HTTP/2 says there what HTTP/1 says in the Host header.
fn uri(speaks: Speaks, path: PathAndQuery, headers: &http::HeaderMap) -> Result<Uri, Refusal> {
    let mut parts = http::uri::Parts::default();
    parts.path_and_query = Some(path);
    if speaks == Speaks::Http2 {
        parts.scheme = Some(http::uri::Scheme::HTTP);
        parts.authority = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    }
    Uri::from_parts(parts).map_err(|_| bad("the URL cannot be read"))
}

/// A pod's answer as the client gets it. Where both go on in another protocol, they are joined.
fn answer(
    mut response: Response<Incoming>,
    busy: Busy,
    client: Option<OnUpgrade>,
    deadline: Option<Pin<Box<tokio::time::Sleep>>>,
) -> Response<Answer> {
    let protocol =
        headers::upgrade(response.headers()).filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS);
    headers::to_client(response.headers_mut());
    *response.version_mut() = Version::default();
    let Some((protocol, client)) = protocol.zip(client) else {
        return response.map(|body| Answer::Streamed { body, deadline, _busy: busy, _visit: None });
    };
    headers::go_on_in(response.headers_mut(), protocol);
    let pod = hyper::upgrade::on(&mut response);
    tokio::spawn(async move {
        if let Ok((client, pod)) = tokio::try_join!(client, pod) {
            // One side went away: the other hears it by the end of its own connection.
            let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(pod)).await;
        }
        drop(busy);
    });
    response.map(|_| Answer::Own(None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_is_read_from_the_url_or_the_host() {
        let check = |uri: &str, host: &str, expect: Result<&str, &str>| {
            let mut request = Request::get(uri);
            if !host.is_empty() {
                request = request.header(HOST, host);
            }
            let found = Asked::of(&request.body(()).unwrap());
            let found = found.map(|asked| format!("{} {}", asked.host, asked.path)).map_err(|refusal| refusal.words);
            match expect {
                Ok(expect) => assert_eq!(found.unwrap(), expect, "{uri} {host}"),
                Err(part) => {
                    assert!(found.as_ref().is_err_and(|words| words.contains(part)), "{uri} {host}: {found:?}")
                }
            }
        };
        check("/a?b=c", "A.Example:8080", Ok("a.example /a?b=c"));
        check("/", "a.example.", Ok("a.example /"));
        check("http://b.example/x", "a.example", Ok("b.example /x"));
        check("/", "", Err("names no host"));
        check("/", "a b", Err("names no host"));
        check("/a/../b", "a.example", Err(".. in it"));
        check("/a/%2E%2e/b", "a.example", Err(".. in it"));
        check("/a/.../b..", "a.example", Ok("a.example /a/.../b.."));
    }

    #[test]
    fn no_spelling_leads_upwards() {
        for path in ["/a/../b", "/%2E%2e", "/..%2fb", "/a%5c..", "/..;x/b", "/./b"] {
            assert!(leads_upwards(path), "{path}");
        }
        for path in ["/", "/a..b", "/.well-known/...", "/a%2fb;.."] {
            assert!(!leads_upwards(path), "{path}");
        }
    }
}
