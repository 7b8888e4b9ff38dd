//! Annotation values with NGINX variables, such as `https://$host/login` or `/$2`. A value is split once, so text that
//! a request supplies is never searched for variables.

use super::reader::{Parsed, quoted};

const TEXT_BYTES_MAX: usize = 2048;
/// Bounds the size of an expansion, which is this many times a part of the request.
const VARIABLES_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq)]
pub enum Piece {
    Text(String),
    /// A group of the path's regular expression.
    Group(usize),
    Scheme,
    /// Without a port.
    Host,
    /// As the client sent it.
    HostAndPort,
    /// The path and the query.
    RequestUri,
    EscapedRequestUri,
    Path,
    Query,
    /// `?` if there is a query.
    QueryMark,
    Method,
    Client,
    Header(String),
    Cookie(String),
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Template(pub Vec<Piece>);

impl Template {
    pub fn parse(text: &str) -> Parsed<Template> {
        if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
            return Err(format!("the value must be one line of at most {TEXT_BYTES_MAX} bytes"));
        }
        if text.matches('$').count() > VARIABLES_MAX {
            return Err(format!("the value has more than {VARIABLES_MAX} variables"));
        }

        let mut parts = text.split('$');
        let mut pieces = vec![Piece::Text(parts.next().unwrap_or_default().into())];
        for part in parts {
            let name_len = if part.starts_with(|character: char| character.is_ascii_digit()) {
                1
            } else {
                part.find(|character: char| !character.is_ascii_alphanumeric() && character != '_')
                    .unwrap_or(part.len())
            };
            let (name, rest) =
                part.strip_prefix('{').and_then(|braced| braced.split_once('}')).unwrap_or(part.split_at(name_len));
            let piece = variable(name).ok_or_else(|| format!("Skiff has no variable {}", quoted(name)))?;
            pieces.extend([piece, Piece::Text(rest.into())]);
        }

        pieces.retain(|piece| !matches!(piece, Piece::Text(text) if text.is_empty()));
        Ok(Template(pieces))
    }

    /// An absolute URL or path, for a `Location` header.
    pub fn location(text: &str) -> Parsed<Template> {
        if is_url(text) || text.starts_with('/') {
            Template::parse(text)
        } else {
            Err("the value must start with http://, https:// or /".into())
        }
    }
}

pub fn is_url(text: &str) -> bool {
    ["http://", "https://", "$scheme"].iter().any(|scheme| text.starts_with(scheme))
}

fn variable(name: &str) -> Option<Piece> {
    Some(match name {
        "scheme" | "pass_access_scheme" => Piece::Scheme,
        "host" | "server_name" => Piece::Host,
        "http_host" | "best_http_host" => Piece::HostAndPort,
        "request_uri" => Piece::RequestUri,
        "escaped_request_uri" => Piece::EscapedRequestUri,
        "uri" => Piece::Path,
        "args" | "query_string" => Piece::Query,
        "is_args" => Piece::QueryMark,
        "request_method" => Piece::Method,
        "remote_addr" | "binary_remote_addr" => Piece::Client,
        _ => match name.split_once('_') {
            Some(("http", header)) => Piece::Header(header.replace('_', "-")),
            Some(("cookie", cookie)) => Piece::Cookie(cookie.into()),
            _ => Piece::Group(name.parse().ok()?),
        },
    })
}
