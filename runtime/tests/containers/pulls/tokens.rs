//! Tests of pulls and pushes at registries that require bearer tokens.

use super::server::{Image, RawResponse, Request, Server, layer, respond};
use super::{TestStore, block_on, fails};
use crate::fixture::{ensure_that, equal};
use libtest_mimic::Failed;
use skiff_runtime::image::{Digest, ImageName};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

fn demand_token(request: &Request) -> RawResponse {
    let realm = format!("http://{}/token", request.header("host").unwrap_or_default());
    respond(&format!("401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"{realm}\""), b"")
}

pub fn a_domain_may_redirect_to_a_registry_with_tokens() -> Result<(), Failed> {
    let image = Image::small();
    let target = Server::plain(move |request| match (request.path(), request.header("authorization")) {
        ("/token?scope=repository%3Ateam%2Fweb%3Apull", None) => respond("200 OK", br#"{"token":"team"}"#),
        (_, Some("Bearer team")) => image.respond(request),
        _ => demand_token(request),
    });
    let host = target.host.clone();
    let domain = Server::plain(move |request| {
        let path = request.path().replace("/web/", "/team/web/");
        respond(&format!("307 Temporary Redirect\r\nLocation: http://{host}{path}"), b"")
    });

    for password in [None, Some("right")] {
        equal(TestStore::new()?.pull(&domain.name(), password)?.layers.len(), 1)?;
    }
    equal(target.requests().iter().filter(|request| request.path().starts_with("/token")).count(), 2)?;
    ensure_that("the token stayed with its registry", !domain.received_credentials())
}

/// Accepts uploads, and verifies their ranges and digests.
#[derive(Default)]
struct Uploads(Mutex<String>);

impl Uploads {
    fn respond(&self, request: &Request) -> RawResponse {
        let mut received = self.0.lock().unwrap();
        match request.method() {
            "HEAD" => return respond("404 Not Found", b""),
            "POST" => received.clear(),
            "PATCH" => {
                let start = received.len();
                received.push_str(request.header("body").unwrap_or_default());
                let range = format!("{start}-{}", received.len() - 1);
                if request.header("content-range").map_or(start > 0, |stated| stated != range) {
                    return respond("416 Range Not Satisfiable", b"");
                }
            }
            "PUT" if request.path().contains("/uploads/") => {
                let digest = Digest::of(received.as_bytes()).to_string().replace(':', "%3A");
                return respond(if request.path().ends_with(&digest) { "201 Created" } else { "400 Bad Digest" }, b"");
            }
            _ => {}
        }
        respond("202 Accepted\r\nLocation: /v2/web/blobs/uploads/1", b"")
    }
}

/// Pushes an image with a layer of this size, and returns the bytes that were reported as progress.
fn push(layer_bytes: usize, to: &Server) -> skiff_runtime::Result<u64> {
    let machine = TestStore::new().unwrap();
    let source = Image::of(&[layer("file", layer_bytes)]).serve();
    let manifest = block_on(machine.store.pull_packed(&ImageName::parse(&source.name())?, None, &|_| {}))?;

    let progress = Arc::new(AtomicU64::new(0));
    let counter = progress.clone();
    let on_bytes = move |bytes| {
        counter.fetch_add(bytes, Ordering::SeqCst);
    };
    block_on(machine.store.push(&manifest, &ImageName::parse(&to.name())?, None, on_bytes))?;
    Ok(progress.load(Ordering::SeqCst))
}

/// Each token is valid for one request, so every step of the push meets an expired one.
pub fn a_push_outlasts_its_tokens() -> Result<(), Failed> {
    let uploads = Uploads::default();
    let valid = AtomicUsize::new(0);
    let registry = Server::plain(move |request| {
        let token = valid.load(Ordering::SeqCst);
        if request.path().starts_with("/token") {
            return respond("200 OK", format!(r#"{{"token":"","access_token":"{token}"}}"#).as_bytes());
        }
        if request.header("authorization") != Some(&format!("Bearer {token}")) {
            return demand_token(request);
        }
        valid.fetch_add(1, Ordering::SeqCst);
        uploads.respond(request)
    });

    let progress = push(100_000, &registry)?;
    ensure_that("bytes that were sent twice count once", (100_000..110_000).contains(&progress))?;
    equal(registry.requests().last().map(Request::path), Some("/v2/web/manifests/1"))
}

pub fn a_push_falls_back_to_chunks() -> Result<(), Failed> {
    let limited = |bytes_max: usize| {
        let uploads = Uploads::default();
        Server::plain(move |request| match request.header("body").unwrap_or_default().len() > bytes_max {
            true => respond("413 Content Too Large", b""),
            false => uploads.respond(request),
        })
    };

    push(1_500_000, &limited(1 << 20))?;
    fails(push(100_000, &limited(1000)), "client_max_body_size")
}
