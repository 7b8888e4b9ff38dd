//! Table tests for which annotations are applied, ignored or denied.

use super::{NGINX, Settings};

/// Annotations are `NAME=VALUE`, separated by ` & `. A name without a prefix is ingress-nginx's.
fn settings(text: &str) -> Settings {
    let pairs = text.split(" & ").map(|pair| pair.split_once('=').unwrap());
    let key = |name: &str| if name.contains('/') { name.to_owned() } else { format!("{NGINX}{name}") };
    Settings::of("d", Some(&pairs.map(|(name, value)| (key(name), value.to_owned())).collect()))
}

#[test]
fn every_annotation_is_applied_ignored_or_denied() {
    let check = |expected: (usize, bool), all: &[&str]| {
        for text in all {
            let found = settings(text);
            assert_eq!((found.ignored.len(), found.denial.is_some()), expected, "{text}: {found:?}");
        }
    };

    let applied = [
        "whitelist-source-range=192.0.2.1, 10.0.0.1/8,\n::/0,",
        "auth-type=basic & auth-secret=d/users & auth-realm=Staff only",
        "auth-url=https://$host/oauth2/auth & auth-signin=https://$host/oauth2/start?rd=$escaped_request_uri",
        "ingress.kubernetes.io/proxy-body-size=100M & ingress.kubernetes.io/app-root=/ui",
        "ssl-redirect=False & ingress.kubernetes.io/ssl-redirect=False",
        "ingress.skiff.dev/hold-timeout-seconds=0",
        "canary=true & canary-weight=10 & configuration-snippet= ",
        "cert-manager.io/cluster-issuer=x & kubernetes.io/ingress.class=nginx & kubernetes.io/tls-acme=true",
    ];
    check((0, false), &applied);

    let ignored = [
        "proxy-body-size=8 MB",
        "proxy-buffer-size=8k",
        "backend-protocol=FCGI",
        "canary-weight=10",
        "permanent-redirect=https://a.example/\r\nset-cookie: a=b",
        "rewrite-target=/$unknown",
        "affinity=cookie & session-cookie-path=/; Domain=example",
        "enable-cors=true & cors-allow-origin=a.example",
        "auth-url=http://a.d.svc & auth-cache-key=$remote_user",
        "traefik.ingress.kubernetes.io/router.entrypoints=web",
        "ingress.skiff.dev/ssl-redirekt=false",
        "ingress.skiff.dev/max-body-size-mib=much",
        "ingress.skiff.dev/hold-timeout-seconds=-1",
        "ingress.skiff.dev/hold-timeout-seconds=121",
    ];
    check((1, false), &ignored);

    let denied = [
        "whitelist-source-range=192.0.2.1/33",
        "denylist-source-range=10.0.0.0/8 192.0.2.0/24",
        "whitelist-source-range=10.0.0.0/8 & ingress.kubernetes.io/whitelist-source-range=10.0.0.1",
        "auth-type=basic",
        "auth-secret=users",
        "auth-type=digest & auth-secret=users",
        "auth-type=basic & auth-secret=other/users",
        "auth-url=http://$http_x_server/auth",
        "auth-url=http://a.$host/auth",
        "auth-url=http://a.d.svc & auth-snippet=x",
        "auth-url=http://a.d.svc & auth-response-headers=Content-Length",
        "backend-protocol=HTTPS & proxy-ssl-verify=on",
    ];
    check((0, true), &denied);
}

#[test]
fn sizes_and_timeouts_follow_nginx_unless_skiff_sets_them() {
    for (text, expected) in [
        ("proxy-body-size=0 & proxy-read-timeout=3600", (u64::MAX, 3600)),
        ("proxy-body-size=1000 & proxy-send-timeout=600", (1000, 600)),
        ("proxy-body-size=2G & proxy-read-timeout=5s & proxy-send-timeout=600", (2 << 30, 5)),
        ("proxy-body-size=1k & ingress.skiff.dev/max-body-size-mib=1", (1 << 20, 60)),
    ] {
        let terms = settings(text).terms;
        assert_eq!((terms.body_bytes_max, terms.answer_timeout.as_secs()), expected, "{text}");
    }
}

#[test]
fn paths_that_will_not_match_get_a_message() {
    for (text, path, expected) in [
        ("use-regex=false", "/*", ""),
        ("use-regex=false", "/a(/|$)(.*)", "literally"),
        ("rewrite-target=/$2", "/a(/|$)(.*)", ""),
        ("use-regex=true", "/(?!api).*", "look-around"),
        ("use-regex=true", "/a)|(b", "unopened group"),
    ] {
        let problem = settings(text).path_problem(path, "ImplementationSpecific").unwrap_or_default();
        assert!(problem.contains(expected) && problem.is_empty() == expected.is_empty(), "{path}: {problem}");
    }
}
