//! One request, from its head to its answer.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderValue};
use http::{Request, Response, StatusCode, Uri, Version};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use skiff_routing::{BackendTls, Filters, Protocol, Redirect, Share, Target, Terms, Transport};
use tokio::sync::watch;

use crate::answer::{Answer, Refusal};
use crate::asked::{Asked, bad};
use crate::cors::Question;
use crate::filters;
use crate::headers::{self, Origin};
use crate::mirror::{self, Mirrors};
use crate::pool::{Busy, Failure, Pod, Pool, Security, TRIES};
use crate::quota::{Charge, Quota};
use crate::site::{Choice, Site};
use crate::table::{Backend, Speaks, Table};
use crate::tunnel;
use crate::upload::{Progress, Upload, with_head_of};

/// What all requests share.
pub struct Proxy {
    pub table: watch::Receiver<Arc<Table>>,
    pub pool: Pool,
    pub mirrors: Mirrors,
    pub quota: Quota,
    pub upgrade_idle_timeout: Duration,
    /// Where clients are sent who should speak TLS; None where it is not served.
    pub https_port: Option<u16>,
    /// Answers by the first digit of their status.
    pub answered: [AtomicU64; 6],
    /// True once the process drains. Tasks that must finish first hold a receiver.
    pub draining: watch::Sender<bool>,
}

/// What was decided for a request before anything is done.
struct Course<'t> {
    table: &'t Table,
    site: &'t Site,
    choice: &'t Choice,
    /// None where nobody has any weight.
    share: Option<&'t Share>,
}

/// The pods of a Service, and how this request would go to them.
struct Upstream<'t> {
    backend: &'t Backend,
    speaks: Speaks,
    tls: Security<'t>,
}

impl<'t> Course<'t> {
    /// The rule's, then its backend's.
    fn filters(&self) -> impl DoubleEndedIterator<Item = &'t Filters> + use<'t> {
        std::iter::once(&self.choice.action.filters).chain(self.share.map(|share| &share.filters))
    }

    fn upstream(&self, target: &Target, tls: Option<&BackendTls>, is_grpc: bool) -> Result<Upstream<'t>, Refusal> {
        let refuse = |words: &str| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, words);
        let backend = self.table.backend(target).ok_or_else(|| refuse("the service of this address is not there"))?;
        if backend.endpoints.is_empty() {
            return Err(refuse("the service of this address has no pod that is ready"));
        }
        let tls = self.table.security(self.site, tls).ok_or_else(|| refuse("TLS to the service cannot be set up"))?;
        Ok(Upstream { backend, speaks: if is_grpc { Speaks::Http2 } else { backend.speaks }, tls })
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
            let course = self.choose(&table, origin, asked, &request)?;
            route = &course.choice.action.source;
            let cors = course.filters().rev().find_map(|filters| filters.cors.as_ref());
            let cors = cors.map(|cors| (cors, Box::new(Question::of(&request))));
            let mut response = match cors.as_ref().is_some_and(|(_, question)| question.is_preflight()) {
                true => Response::new(Answer::Own(None)),
                false => self.act(&course, (origin, asked), request).await.unwrap_or_else(Refusal::response),
            };
            // Also of a refusal: a page would not even learn its status.
            if let Some((cors, question)) = cors {
                question.answer(cors, response.headers_mut());
            }
            Ok(response)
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
    ) -> Result<Course<'t>, Refusal> {
        let unknown =
            || Refusal::new(StatusCode::NOT_FOUND, format!("there is no rule for {}{}", asked.host, asked.path.path()));
        let site = table.routes.site(origin.entry, &asked.host).filter(|site| site.is_at(origin.local));
        let site = site.ok_or_else(unknown)?;
        // A client may use a connection for every name in its certificate; a listener has only those that began with it.
        let other_name = origin.server_name.as_ref().filter(|name| **name != asked.host);
        let is_other = |first: &Site| !std::ptr::eq(first, site) && first.protocol.or(site.protocol).is_some();
        if matches!(site.protocol, Some(Protocol::Tls | Protocol::TlsTerminated))
            || !table.certificates.trust.admits(site, &origin.shown)
            || other_name.is_some_and(|name| table.routes.site(origin.entry, name).is_none_or(is_other))
        {
            return Err(Refusal::new(StatusCode::MISDIRECTED_REQUEST, "this host needs a connection of its own"));
        }
        let choice = site.find(&asked.host, request).ok_or_else(unknown)?;
        if choice.is_denied {
            let words = "this route has an access restriction that is not enforced here; see the events of its Ingress";
            return Err(Refusal::new(StatusCode::FORBIDDEN, words));
        }
        if !self.quota.admit(&origin.charge, &choice.action.source) {
            let words = "this route's namespace has too many connections on this node; try again later";
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, words));
        }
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
        Ok(Course { table, site, choice, share: filters::draw(&choice.action.shares) })
    }

    /// Does what a rule says.
    async fn act(
        &self,
        course: &Course<'_>,
        from: (&Origin, &Asked),
        request: Request<Incoming>,
    ) -> Result<Response<Answer>, Refusal> {
        let mut response = match course.filters().find_map(|filters| filters.redirect.as_ref()) {
            Some(to) => redirect(to, course.choice, from).response(),
            None => {
                let is_grpc = is_grpc(&request);
                let Some(Share { target: Some(target), tls, .. }) = course.share else {
                    // Clients of gRPC read 503 as UNAVAILABLE.
                    let status =
                        if is_grpc { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::INTERNAL_SERVER_ERROR };
                    return Err(Refusal::new(status, "the route of this address has no backend that can be used"));
                };
                let to = course.upstream(target, tls.as_ref(), is_grpc)?;
                self.forward(&to, course, from, request).await.inspect_err(|Refusal { status, words, .. }| {
                    tracing::info!(service = %target, url = format!("{}{}", from.1.host, from.1.path), %status, "{words}");
                })?
            }
        };
        for edits in course.filters().filter_map(|filters| filters.response.as_ref()) {
            filters::edit(response.headers_mut(), edits);
        }
        Ok(response)
    }

    async fn forward(
        &self,
        to: &Upstream<'_>,
        course: &Course<'_>,
        (origin, asked): (&Origin, &Asked),
        mut request: Request<Incoming>,
    ) -> Result<Response<Answer>, Refusal> {
        let terms = &course.choice.action.terms;
        let length = request.headers().get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        if length.is_some_and(|length| length > terms.body_bytes_max) {
            return Err(too_long(terms));
        }
        let protocol = headers::upgrade(request.headers()).filter(|_| request.version() == Version::HTTP_11);
        let client = protocol.as_ref().map(|_| hyper::upgrade::on(&mut request));
        let (mut parts, body) = request.into_parts();
        let (body, progress) = Upload::new(body, terms.body_bytes_max);
        headers::to_pod(&mut parts.headers, origin, &asked.written);
        if let Some(protocol) = protocol {
            headers::go_on_in(&mut parts.headers, protocol);
        }
        parts.uri = rewritten(course, asked, &mut parts.headers)?;
        let mut request = Request::from_parts(parts, body);
        // What follows an upgrade is a talk between two, of which no copy makes sense.
        if client.is_none() {
            self.mirror(course, &mut request);
        }
        let mut deadline = terms.whole_timeout.map(|limit| Box::pin(tokio::time::sleep(limit)));
        let (response, busy) = tokio::select! {
            biased;
            sent = self.send(request, &progress, to, terms) => sent?,
            Some(limit) = async { deadline.as_mut()?.await; terms.whole_timeout } => return Err(too_slow(limit)),
        };
        let client = client.map(|client| (client, origin.charge.clone(), self.upgrade_idle_timeout));
        Ok(answer(response, busy, client, deadline))
    }

    fn mirror(&self, course: &Course<'_>, request: &mut Request<Upload>) {
        for one in course.filters().flat_map(|filters| &filters.mirrors).filter(|one| mirror::is_drawn(one)) {
            if let Ok(to) = course.upstream(&one.target, one.tls.as_ref(), is_grpc(request))
                && let Some(pod) = self.pool.next(&to.backend.endpoints, &[], to.tls)
            {
                self.mirrors.copy(request, pod, to.speaks);
            }
        }
    }

    /// Asks one pod after the other, until one answers or may have begun to.
    async fn send(
        &self,
        mut request: Request<Upload>,
        progress: &Arc<Progress>,
        to: &Upstream<'_>,
        terms: &Terms,
    ) -> Result<(Response<Incoming>, Busy), Refusal> {
        let mut spare = repetition(&request, progress);
        let (mut tried, mut last) = (Vec::new(), String::new());
        while tried.len() < TRIES
            && let Some(pod) = self.pool.next(&to.backend.endpoints, &tried, to.tls)
        {
            let busy = Busy::new(pod.clone());
            let answer = progress.patiently(terms.answer_timeout, Pod::send(&pod, request, to.speaks)).await;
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

fn is_grpc<B>(request: &Request<B>) -> bool {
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

/// A second one of a request that may be sent twice: it changes nothing, and has no body.
fn repetition(request: &Request<Upload>, progress: &Arc<Progress>) -> Option<Request<Upload>> {
    let may_be =
        request.method().is_safe() && request.body().is_end_stream() && headers::upgrade(request.headers()).is_none();
    may_be.then(|| with_head_of(request, Upload::none(progress.clone())))
}

/// Edits the headers as the filters say, and gives the path that a pod is asked for.
fn rewritten(course: &Course<'_>, asked: &Asked, headers: &mut http::HeaderMap) -> Result<Uri, Refusal> {
    let mut path = asked.path.clone();
    for Filters { request, rewrite, .. } in course.filters() {
        request.iter().for_each(|edits| filters::edit(headers, edits));
        let Some(rewrite) = rewrite else { continue };
        if let Some(host) = rewrite.hostname.as_ref().and_then(|host| host.parse().ok()) {
            headers.insert(HOST, host);
        }
        if let Some(new) = &rewrite.path {
            let new = filters::path(&asked.path, &course.choice.path, Some(new));
            path = new.parse().map_err(|_| bad("the path cannot be rewritten"))?;
        }
    }
    Ok(path.into())
}

/// A pod's answer as the client gets it. Where both go on in another protocol, they are joined.
fn answer(
    mut response: Response<Incoming>,
    busy: Busy,
    client: Option<(OnUpgrade, Charge, Duration)>,
    deadline: Option<Pin<Box<tokio::time::Sleep>>>,
) -> Response<Answer> {
    let protocol =
        headers::upgrade(response.headers()).filter(|_| response.status() == StatusCode::SWITCHING_PROTOCOLS);
    headers::to_client(response.headers_mut());
    *response.version_mut() = Version::default();
    let Some((protocol, (client, charge, idle_timeout))) = protocol.zip(client) else {
        return response.map(|body| Answer::Streamed { body, deadline, _busy: busy, _visit: None });
    };
    headers::go_on_in(response.headers_mut(), protocol);
    let pod = hyper::upgrade::on(&mut response);
    tokio::spawn(async move {
        if let Ok((client, pod)) = tokio::try_join!(client, pod) {
            tunnel::run(TokioIo::new(client), TokioIo::new(pod), idle_timeout).await;
        }
        drop((busy, charge));
    });
    response.map(|_| Answer::Own(None))
}
