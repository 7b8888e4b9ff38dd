//! Recognizes NGINX and HAProxy configuration snippets that cannot restrict access.
//!
//! A snippet is harmless only if all of its directives are known to be. A block, an unknown directive or text that does
//! not parse may hide a restriction. The syntax is that of nginx.conf: words, quotes, `#` comments and a closing `;`.

/// NGINX directives for compression, response headers, buffers, timeouts and logs. A final `*` matches any suffix.
const NGINX: &str = "gzip* gunzip* brotli* zstd* add_header add_trailer more_set_headers more_clear_headers \
    proxy_hide_header proxy_pass_header expires etag if_modified_since charset* default_type server_tokens \
    client_max_body_size client_body_buffer_size client_body_timeout client_header_* large_client_header_buffers \
    proxy_buffer* proxy_busy_buffers_size proxy_max_temp_file_size proxy_request_buffering proxy_http_version \
    proxy_connect_timeout proxy_read_timeout proxy_send_timeout proxy_socket_keepalive proxy_next_upstream* \
    grpc_connect_timeout grpc_read_timeout grpc_send_timeout grpc_buffer_size grpc_socket_keepalive \
    proxy_cache* proxy_no_cache proxy_ignore_headers proxy_redirect proxy_cookie_* sub_filter* keepalive_* \
    send_timeout sendfile tcp_nodelay tcp_nopush chunked_transfer_encoding underscores_in_headers http2_push* \
    absolute_redirect port_in_redirect access_log error_log log_not_found rewrite_log limit_rate*";

/// Request headers that carry no identity, or that the proxy sets itself. Setting any other may be meant to overwrite
/// a value that a client has forged.
const REQUEST_HEADERS: &str = "upgrade connection accept-encoding x-request-id x-request-start x-real-ip \
    x-forwarded-for x-forwarded-host x-forwarded-port x-forwarded-proto x-forwarded-scheme x-forwarded-ssl";

/// Whether ignoring a value for this request header exposes nothing.
pub fn is_harmless_request_header(name: &str) -> bool {
    is_listed(REQUEST_HEADERS, &name.to_ascii_lowercase())
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|entry| entry.strip_suffix('*').map_or(entry == name, |start| name.starts_with(start)))
}

pub fn is_harmless_for_nginx(snippet: &str) -> bool {
    let is_harmless = |words: &Vec<String>| match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["proxy_set_header", name, "$host" | "$http_host"] if name.eq_ignore_ascii_case("host") => true,
        ["proxy_set_header" | "grpc_set_header", name, _] => is_harmless_request_header(name),
        [directive, ..] => is_listed(NGINX, directive),
        [] => true,
    };
    directives(snippet).is_some_and(|parsed| parsed.iter().all(is_harmless))
}

/// The words of each directive, or `None` if the text has a block or is incomplete.
fn directives(snippet: &str) -> Option<Vec<Vec<String>>> {
    let mut directives = Vec::new();
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;

    let mut characters = snippet.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.push(characters.next()?),
            _ if quote == Some(character) => {
                quote = None;
                words.push(std::mem::take(&mut word));
            }
            _ if quote.is_some() => word.push(character),
            // Inside a word, NGINX takes these literally.
            '"' | '\'' if word.is_empty() => quote = Some(character),
            '#' if word.is_empty() => while characters.next().is_some_and(|skipped| skipped != '\n') {},
            '{' if !word.ends_with('$') => return None,
            '}' if word.is_empty() => return None,
            ' ' | '\t' | '\r' | '\n' | ';' => {
                if !word.is_empty() {
                    words.push(std::mem::take(&mut word));
                }
                if character == ';' {
                    directives.push(std::mem::take(&mut words));
                }
            }
            _ => word.push(character),
        }
    }

    (quote.is_none() && word.is_empty() && words.is_empty()).then_some(directives)
}

pub fn is_harmless_for_haproxy(snippet: &str) -> bool {
    snippet.lines().all(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        []
        | ["compression" | "timeout" | "retries" | "balance", ..]
        | ["option", "forwardfor" | "redispatch" | "httplog" | "http-keep-alive" | "http-server-close", ..]
        | ["http-response", "set-header" | "add-header" | "del-header", ..] => true,
        [first, ..] => first.starts_with('#'),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_nginx_directives_are_harmless() {
        for (snippet, expect) in [
            ("gzip on;", true),
            ("# deny all;\r\ngzip on; gzip_types\n text/css;", true),
            ("more_set_headers \"Content-Security-Policy: default-src 'self'; deny {x}\";", true),
            ("add_header X-Frame-Options DENY; add_header Id ${request_id};", true),
            ("proxy_set_header Upgrade $http_upgrade; proxy_set_header Host $host;", true),
            ("gzip on; deny all;", false),
            ("gzip on; 'deny' all;", false),
            ("add_header A b#; deny all;", false),
            ("add_header A b\"; deny all; add_header C d\";", false),
            ("add_header A \"b; deny all;", false),
            ("if ($http_x) { return 403; }", false),
            ("gzip on; } location /a { gzip on;", false),
            ("proxy_set_header X-User \"\";", false),
            ("rewrite ^ /public$uri break;", false),
            ("include auth.conf;", false),
            ("gzip on", false),
        ] {
            assert_eq!(is_harmless_for_nginx(snippet), expect, "{snippet}");
        }
    }

    #[test]
    fn only_known_haproxy_directives_are_harmless() {
        assert!(is_harmless_for_haproxy("# small\ncompression algo gzip\n\ntimeout server 5m"));
        assert!(!is_harmless_for_haproxy("compression algo gzip\nhttp-request deny"));
    }
}
