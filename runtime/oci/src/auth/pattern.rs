//! Image match patterns of pull secrets and credential providers: `*.registry.example:5000/team`.
//!
//! Source: Kubernetes, "Configure a kubelet image credential provider", image matching.

/// Whether a pattern matches a repository (`host[:port]/path`): hosts match label by label, ports are equal, and the
/// pattern's path is a prefix.
pub fn covers(pattern: &str, repository: &str) -> bool {
    let (hosts, port, prefix) = pattern_parts(pattern);
    let (host, repository_port, path) = parts(repository);
    let globs = hosts.split('.');
    let labels = host.split('.');
    port == repository_port
        && path.starts_with(prefix)
        && globs.clone().count() == labels.clone().count()
        && globs.zip(labels).all(|(glob, label)| glob_matches(glob, label))
}

/// Whether a pattern is well-formed: only the host may contain `*`.
pub fn is_valid(pattern: &str) -> bool {
    let (host, port, path) = parts(pattern);
    !host.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()) && !path.contains('*')
}

/// Sort key: more specific patterns are greater.
pub fn specificity(pattern: &str) -> (usize, usize) {
    let (host, _, path) = pattern_parts(pattern);
    (host.bytes().filter(|byte| *byte != b'*').count(), path.len())
}

/// [`parts`] without the API version, which Docker's configurations have in the path.
fn pattern_parts(pattern: &str) -> (&str, &str, &str) {
    let (host, port, path) = parts(pattern);
    (host, port, path.strip_prefix("v1/").or(path.strip_prefix("v2/")).unwrap_or(path))
}

/// Host, port and path.
fn parts(text: &str) -> (&str, &str, &str) {
    let text = text.trim_start_matches("https://").trim_start_matches("http://");
    let (authority, path) = text.split_once('/').unwrap_or((text, ""));
    let (host, port) = authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, ""));
    (if host == "index.docker.io" { "docker.io" } else { host }, port, path)
}

fn glob_matches(glob: &str, label: &str) -> bool {
    let Some((head, rest)) = glob.split_once('*') else { return glob == label };
    let (middle, tail) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(between) = label.strip_prefix(head).and_then(|remaining| remaining.strip_suffix(tail)) else {
        return false;
    };
    middle
        .split('*')
        .try_fold(between, |remaining, part| Some(&remaining[remaining.find(part)? + part.len()..]))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_host_port_and_path() {
        let check =
            |pattern: &str, image: &str, expected| assert_eq!(covers(pattern, image), expected, "{pattern} {image}");
        check("r.example", "r.example/web", true);
        check("r.example", "r.example.evil/web", false);
        check("*.r.*.example", "123.r.north-1.example/a/b", true);
        check("*.example", "a.b.example/web", false);
        check("*.r.example", "r.example/web", false);
        check("a*-*z.example", "ab-yz.example/web", true);
        check("a*-*z.example", "abyz.example/web", false);
        check("a*a.example", "a.example/web", false);
        check("r.example", "r.example:5000/web", false);
        check("r.example:5000/team", "r.example:5000/team/web", true);
        check("r.example:5000/team", "r.example:5000/other/web", false);
        check("https://r.example/v2/", "r.example/web", true);
        check("[::1]", "[::1]/web", true);
    }
}
