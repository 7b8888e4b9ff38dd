//! Parses a registry's `WWW-Authenticate` header, and decides which access to request a token for.
//!
//! Source: RFC 9110, section 11.6.1; Distribution's "Token Authentication Specification".

use url::Url;

/// A bearer token challenge: `Bearer realm="https://auth.example/token",service="registry.example"`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Challenge {
    pub realm: String,
    pub service: String,
    /// Separated by spaces.
    scope: String,
}

impl Challenge {
    /// Finds the bearer challenge in a header, which may list several challenges.
    pub fn read(header: &str) -> Option<Challenge> {
        let mut challenge = Challenge::default();
        let mut is_bearer = false;

        for element in split_list(header) {
            let (name, value) = element.split_once('=').unwrap_or((&element, ""));
            let mut words = name.split_whitespace();
            let parameter = if element.contains('=') { words.next_back() } else { None };
            if let Some(scheme) = words.next() {
                is_bearer = challenge.realm.is_empty() && scheme.eq_ignore_ascii_case("bearer");
            }

            match parameter.filter(|_| is_bearer).map(str::to_ascii_lowercase).as_deref() {
                Some("realm") => challenge.realm = value.trim().into(),
                Some("service") => challenge.service = value.trim().into(),
                Some("scope") => challenge.scope = value.trim().into(),
                _ => {}
            }
        }
        Some(challenge).filter(|challenge| !challenge.realm.is_empty())
    }

    /// The scopes of a token for the URL that was rejected. A redirect may have changed the name of the `repository`.
    pub fn scopes(&self, rejected: &Url, repository: &str, actions: &str) -> Vec<String> {
        let scope_for = |repository: &str| format!("repository:{repository}:{actions}");
        // The challenge of `/v2/` itself may have a placeholder as its scope.
        if rejected.path().trim_end_matches('/').ends_with("/v2") {
            return vec![scope_for(repository)];
        }

        let repository = repository_in(rejected.path()).unwrap_or(repository);
        let covered = format!("repository:{repository}:");
        let others = self.scope.split_whitespace().filter(|scope| !scope.starts_with(&covered));
        [scope_for(repository)].into_iter().chain(others.map(String::from)).collect()
    }
}

/// Splits at the commas outside quoted strings, and removes the quoting.
fn split_list(header: &str) -> Vec<String> {
    let mut elements = Vec::new();
    let mut element = String::new();
    let mut is_quoted = false;
    let mut characters = header.chars();

    while let Some(character) = characters.next() {
        match character {
            '"' => is_quoted = !is_quoted,
            '\\' if is_quoted => element.extend(characters.next()),
            ',' if !is_quoted => elements.push(std::mem::take(&mut element)),
            _ => element.push(character),
        }
    }
    elements.push(element);
    elements
}

/// The name in `/v2/NAME/manifests/REFERENCE`, `/v2/NAME/blobs/DIGEST` or `/v2/NAME/blobs/uploads/ID`.
fn repository_in(path: &str) -> Option<&str> {
    let (endpoint, _) = path.strip_prefix("/v2/")?.rsplit_once('/')?;
    ["/manifests", "/blobs", "/blobs/uploads"].iter().find_map(|suffix| endpoint.strip_suffix(suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_bearer_challenge() {
        for (header, expect) in [
            (
                r#"Bearer realm="https://a/t?b=c",service="s",scope="x:pull,push""#,
                Some("https://a/t?b=c s x:pull,push"),
            ),
            (r#"bearer service="s", realm="r""#, Some("r s ")),
            ("Bearer Realm=r, SERVICE = s", Some("r s ")),
            (r#"Basic realm="b, c", Bearer realm="r", Other realm="o""#, Some("r  ")),
            (r#"Negotiate, Bearer error="a \"realm=x\", b",realm="r""#, Some("r  ")),
            (r#"Bearer realm="r"#, Some("r  ")),
            (r#"Basic realm="r""#, None),
            ("Bearer", None),
            (r#"Bearer service="s""#, None),
        ] {
            let found = Challenge::read(header).map(|found| [found.realm, found.service, found.scope].join(" "));
            assert_eq!(found.as_deref(), expect, "{header}");
        }
    }

    #[test]
    fn requests_access_to_the_repository_that_was_rejected() {
        for (path, scope, expect) in [
            ("/v2/", "repository:user/image:pull", "repository:web:pull,push"),
            ("/v2/web/manifests/1", "repository:web:pull", "repository:web:pull,push"),
            ("/v2/team/blobs/web/blobs/sha256:0", "", "repository:team/blobs/web:pull,push"),
            ("/v2/team/web/blobs/uploads/", "", "repository:team/web:pull,push"),
            ("/v2/web/manifests/1", "aws repository:new:pull", "repository:web:pull,push aws repository:new:pull"),
            ("/objects/1", "", "repository:web:pull,push"),
        ] {
            let challenge = Challenge { scope: scope.into(), ..Challenge::default() };
            let rejected = Url::parse(&format!("https://r.example{path}")).unwrap();
            assert_eq!(challenge.scopes(&rejected, "web", "pull,push").join(" "), expect, "{path}");
        }
    }
}
