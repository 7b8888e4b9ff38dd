//! Image name parsing and normalization: `nginx` is `docker.io/library/nginx:latest`.
//!
//! The first part is a registry if it has a dot or a colon, or is `localhost`. The grammar is that of the OCI
//! distribution specification ("Pulling manifests").

use super::digest::Digest;
use crate::error::{Error, Result};
use std::fmt;

const DEFAULT_REGISTRY: &str = "docker.io";
const CLUSTER_REGISTRY: &str = "skiff.local";
/// The dot keeps it apart from the names of services.
const COPIES: &str = "copied.from";

/// A full image name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageName {
    /// `docker.io`, `localhost:5000`.
    pub registry: String,
    /// `library/nginx`.
    pub repository: String,
    /// `latest` when neither tag nor digest was given.
    pub tag: Option<String>,
    /// Takes precedence over the tag.
    pub digest: Option<Digest>,
}

impl ImageName {
    /// Parses a name in long or short form.
    pub fn parse(text: &str) -> Result<ImageName> {
        let invalid = |reason: &str| Error::Invalid { what: "image name", value: text.into(), reason: reason.into() };
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(Digest::parse(digest)?)),
            None => (text, None),
        };
        let name_start = rest.rfind('/').map_or(0, |index| index + 1);
        let (path, tag) = match rest[name_start..].find(':') {
            Some(index) => (&rest[..name_start + index], Some(&rest[name_start + index + 1..])),
            None => (rest, None),
        };

        let (registry, repository) = match path.split_once('/') {
            Some((first, repository)) if first.contains(['.', ':']) || first == "localhost" => {
                (first, repository.to_owned())
            }
            _ => (DEFAULT_REGISTRY, path.to_owned()),
        };
        let registry = if registry == "index.docker.io" { DEFAULT_REGISTRY } else { registry };
        let is_official = registry == DEFAULT_REGISTRY && !repository.contains('/');
        let repository = if is_official { format!("library/{repository}") } else { repository };

        let is_valid_part = |part: &str| {
            let is_edge =
                |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
            let is_inner =
                |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'.' | b'_' | b'-');
            is_edge(part.bytes().next()) && is_edge(part.bytes().last()) && part.bytes().all(is_inner)
        };
        if path.is_empty() || !repository.split('/').all(is_valid_part) || repository.len() > 255 {
            return Err(invalid(
                "a repository is made of lower-case letters, digits and . _ - in parts separated by /",
            ));
        }

        if !registry
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b':' | b'[' | b']'))
        {
            return Err(invalid("a registry is a host name, perhaps with a port"));
        }

        let is_valid_tag = |tag: &str| {
            let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
            (1..=128).contains(&tag.len())
                && tag.bytes().next().is_some_and(is_word)
                && tag.bytes().all(|byte| is_word(byte) || byte == b'.' || byte == b'-')
        };
        if tag.is_some_and(|tag| !is_valid_tag(tag)) {
            return Err(invalid("a tag is 1 to 128 letters, digits and _ . - and begins with a letter, a digit or _"));
        }

        let tag = tag.or(if digest.is_none() { Some("latest") } else { None }).map(str::to_owned);
        Ok(ImageName { registry: registry.to_owned(), repository, tag, digest })
    }

    /// The name without `library/`. COMPAT(0.1): that release stored `docker.io/nginx` under it.
    pub fn without_library(&self) -> Option<ImageName> {
        let short_name = self.repository.strip_prefix("library/").filter(|short_name| !short_name.contains('/'))?;
        (self.registry == DEFAULT_REGISTRY).then(|| ImageName { repository: short_name.into(), ..self.clone() })
    }

    /// The name of a namespace's copy of this image in the cluster's registry.
    pub fn copy_in(&self, namespace: &str) -> ImageName {
        let host = self.registry.to_lowercase().replace(':', "_").replace(['[', ']'], "x");
        let repository = format!("{namespace}/{COPIES}/{host}/{}", self.repository);
        ImageName { registry: CLUSTER_REGISTRY.into(), repository, tag: None, digest: self.digest.clone() }
    }

    /// Whether it is a result of [`ImageName::copy_in`].
    pub fn is_copy(&self) -> bool {
        self.registry == CLUSTER_REGISTRY && self.repository.split('/').nth(1) == Some(COPIES)
    }

    /// Registry and repository.
    pub fn family(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_valid_image_names() {
        let check = |text: &str, expected: &str| {
            let normalized = ImageName::parse(text).map(|name| name.to_string()).unwrap_or_default();
            assert_eq!(normalized, expected, "{text}");
        };

        let digest = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        check("nginx", "docker.io/library/nginx:latest");
        check("nginx:1.27", "docker.io/library/nginx:1.27");
        check("docker.io/nginx", "docker.io/library/nginx:latest");
        check("index.docker.io/nginx:1", "docker.io/library/nginx:1");
        check("a/b", "docker.io/a/b:latest");
        check("localhost/b", "localhost/b:latest");
        check("localhost:5000/a/b:v1", "localhost:5000/a/b:v1");
        check("quay.io/x/y", "quay.io/x/y:latest");
        check(&format!("nginx@{digest}"), &format!("docker.io/library/nginx@{digest}"));
        check(&format!("nginx:1@{digest}"), &format!("docker.io/library/nginx:1@{digest}"));
        check("index.docker.io/library/nginx", "docker.io/library/nginx:latest");
        check("Nginx", "");
        check("", "");
        check("a//b", "");
        check("nginx:", "");
        check("nginx:-x", "");
        check("nginx@sha256:12", "");
        check("a b", "");
    }
}
