//! The embedded page. `npm run build` in `web/` writes its files, compressed with gzip.

use crate::failure::Failure;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::header::{CONTENT_ENCODING, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::{Html, IntoResponse, Response};

macro_rules! asset {
    ($name:literal, $media:literal) => {
        ($name, concat!($media, "; charset=utf-8"), include_bytes!(concat!("../web/dist/", $name, ".gz")))
    };
}

static ASSETS: [(&str, &str, &[u8]); 6] = [
    asset!("app.js", "text/javascript"),
    asset!("app.css", "text/css"),
    asset!("uplot.js", "text/javascript"),
    asset!("xterm.js", "text/javascript"),
    asset!("icon.svg", "image/svg+xml"),
    asset!("licenses.txt", "text/plain"),
];

/// The nonce admits the style elements that xterm.js creates.
pub async fn page() -> Response {
    let nonce = hex::encode(rand::random::<[u8; 16]>());
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    );
    let page = include_str!("../web/index.html").replace("{nonce}", &nonce);
    ([(CONTENT_SECURITY_POLICY, policy)], Html(page)).into_response()
}

/// `SKIFF_DASHBOARD_DIR` replaces the embedded files, so that a change to the page needs no Rust build.
pub async fn file(Path(name): Path<String>) -> Result<Response, Failure> {
    let asset = ASSETS.iter().find(|asset| asset.0 == name);
    let &(name, media, embedded) = asset.ok_or_else(|| Failure::new(404, "the dashboard has no such file"))?;
    let bytes = match std::env::var_os("SKIFF_DASHBOARD_DIR") {
        Some(dir) => tokio::fs::read(std::path::Path::new(&dir).join(format!("{name}.gz"))).await?.into(),
        None => Bytes::from_static(embedded),
    };
    Ok(([(CONTENT_TYPE, media), (CONTENT_ENCODING, "gzip")], bytes).into_response())
}
