//! Parses an image registry request's method and path into a route (OCI distribution specification, "Endpoints").

use crate::error::{ErrorCode, RegistryError};
use http::Method;
use skiff_runtime::image::{Digest, ImageName};

/// The registry name of repositories without one: `HOST/v2/shop/web` is `skiff.local/shop/web` for any host.
pub const LOCAL_REGISTRY: &str = "skiff.local";

/// Starts a path with a full name that the specification's grammar excludes, such as `_/localhost:5000/web`.
const VERBATIM: &str = "_/";

/// A repository of images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repository {
    /// The name in request paths: `shop/web`, `docker.io/library/nginx`.
    pub path: String,
    /// The full name in image references: `skiff.local/shop/web`.
    pub family: String,
}

/// A manifest reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reference {
    Tag(String),
    Digest(Digest),
}

/// A registry endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// The API version and authentication check.
    Version,
    Catalog,
    Tags(Repository),
    Manifest(Repository, Reference),
    Blob(Repository, Digest),
    /// The endpoint that starts uploads.
    Uploads(Repository),
    Upload(Repository, String),
    Referrers(Repository, Digest),
}

/// A permission on a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    Pull,
    Push,
    Delete,
}

/// Whether this is a valid name component: letters and digits, separated by `.`, `_`, `__` or any number of `-`.
fn is_valid_component(part: &str) -> bool {
    let separators: Vec<&str> =
        part.split(|character: char| character.is_ascii_lowercase() || character.is_ascii_digit()).collect();
    let [first, inner @ .., last] = separators.as_slice() else { return false };
    let is_separator = |text: &&str| matches!(*text, "" | "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
    first.is_empty() && last.is_empty() && inner.iter().all(is_separator)
}

impl Repository {
    /// Parses a repository name. If its first component is a host name, it refers to stored images of that registry.
    pub fn read(path: &str) -> Option<Repository> {
        if let Some(family) = path.strip_prefix(VERBATIM) {
            let is_full_name =
                family.len() <= 512 && ImageName::parse(family).is_ok_and(|name| name.family() == family);
            return is_full_name.then(|| Repository { path: path.into(), family: family.into() });
        }

        if path.len() > 255 || !path.split('/').all(is_valid_component) {
            return None;
        }
        let is_other_registry =
            path.split_once('/').is_some_and(|(first, _)| first.contains('.') || first == "localhost");
        let family = if is_other_registry { path.to_owned() } else { format!("{LOCAL_REGISTRY}/{path}") };
        Some(Repository { path: path.strip_prefix(&format!("{LOCAL_REGISTRY}/")).unwrap_or(path).to_owned(), family })
    }

    /// The repository of any image name.
    pub fn of(name: &ImageName) -> Repository {
        let family = name.family();
        let is_standard = Repository::read(&family).is_some_and(|repository| repository.family == family);
        Repository { path: if is_standard { family.clone() } else { format!("{VERBATIM}{family}") }, family }
    }

    /// Returns the name of an image in this repository.
    pub fn name(&self, reference: &Reference) -> Option<ImageName> {
        let text = match reference {
            Reference::Tag(tag) => format!("{}:{tag}", self.family),
            Reference::Digest(digest) => format!("{}@{digest}", self.family),
        };
        ImageName::parse(&text).ok()
    }
}

impl Reference {
    fn read(text: &str) -> Result<Reference, RegistryError> {
        if text.contains(':') { digest(text).map(Reference::Digest) } else { Ok(Reference::Tag(text.to_owned())) }
    }
}

/// # Errors
/// Fails if the digest is malformed or its algorithm is unsupported.
pub fn digest(text: &str) -> Result<Digest, RegistryError> {
    Digest::parse(text).map_err(|error| RegistryError::new(ErrorCode::DigestInvalid, error.to_string()))
}

impl Route {
    /// Parses a request path that starts with `/v2`.
    ///
    /// # Errors
    /// Fails on an unknown path or an invalid name or digest.
    pub fn read(path: &str) -> Result<Route, RegistryError> {
        let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
        let repository = |parts: &[&str]| {
            let name = parts.join("/");
            Repository::read(&name).ok_or_else(|| {
                let rule =
                    "it is made of lower-case letters and digits with . _ - between them, in parts separated by /";
                RegistryError::new(ErrorCode::NameInvalid, format!("{name:?} is not a repository name: {rule}"))
            })
        };

        match parts.as_slice() {
            ["v2"] | ["v2", ""] => Ok(Route::Version),
            ["v2", "_catalog"] => Ok(Route::Catalog),
            ["v2", name @ .., "tags", "list"] => Ok(Route::Tags(repository(name)?)),
            ["v2", name @ .., "blobs", "uploads"] | ["v2", name @ .., "blobs", "uploads", ""] => {
                Ok(Route::Uploads(repository(name)?))
            }
            ["v2", name @ .., "blobs", "uploads", id] => Ok(Route::Upload(repository(name)?, (*id).to_owned())),
            ["v2", name @ .., "blobs", text] => Ok(Route::Blob(repository(name)?, digest(text)?)),
            ["v2", name @ .., "manifests", text] => Ok(Route::Manifest(repository(name)?, Reference::read(text)?)),
            ["v2", name @ .., "referrers", text] => Ok(Route::Referrers(repository(name)?, digest(text)?)),
            _ => Err(RegistryError::new(ErrorCode::NameUnknown, format!("a registry has no path {path}"))),
        }
    }

    /// Returns the required permission and its repository, or `None` if authentication suffices.
    pub fn right(&self, method: &Method) -> Option<(Permission, &Repository)> {
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        match self {
            Route::Version | Route::Catalog => None,
            Route::Uploads(repository) | Route::Upload(repository, _) => Some((Permission::Push, repository)),
            Route::Tags(repository)
            | Route::Manifest(repository, _)
            | Route::Blob(repository, _)
            | Route::Referrers(repository, _) => {
                let permission = match *method {
                    _ if is_read => Permission::Pull,
                    Method::DELETE => Permission::Delete,
                    _ => Permission::Push,
                };
                Some((permission, repository))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_image_name_has_a_path() {
        for text in ["web", "skiff.local/a.b/web", "localhost:5000/web", "[::1]:1/web", "R.example/web", "a/b._c"] {
            let name = ImageName::parse(text).unwrap();
            assert_eq!(Repository::read(&Repository::of(&name).path).unwrap().family, name.family());
        }

        for path in ["_/web", "_/shop/web", "_/skiff.local/shop/../web", "_/skiff.local/shop/web:1"] {
            assert_eq!(Repository::read(path), None, "{path}");
        }
    }

    #[test]
    fn qualifies_valid_repository_names() {
        let check = |path: &str, expected: &str| {
            assert_eq!(Repository::read(path).map(|found| found.family).unwrap_or_default(), expected, "{path}");
        };

        check("web", "skiff.local/web");
        check("shop/web", "skiff.local/shop/web");
        check("skiff.local/shop/web", "skiff.local/shop/web");
        check("docker.io/library/nginx", "docker.io/library/nginx");
        check("localhost/a", "localhost/a");
        check("a.b", "skiff.local/a.b");
        check("a__b/c--d/e_f", "skiff.local/a__b/c--d/e_f");

        for invalid in
            ["", "/", "a/", "/a", "A", "a..b", "a___b", "-a", "a-", "a._b", "a/../b", "a b", "ä", &"a".repeat(256)]
        {
            check(invalid, "");
        }
    }

    #[test]
    fn each_route_requires_its_permission() {
        let hex = "a".repeat(64);
        let check = |method: Method, path: &str, expected: &str| {
            let route = Route::read(&path.replace("@", &format!("sha256:{hex}")));
            let actual = match &route {
                Ok(route) => format!(
                    "{:?}",
                    route.right(&method).map(|(right, repository)| format!("{right:?} {}", repository.path))
                ),
                Err(error) => format!("{:?}", error.code),
            };
            assert_eq!(actual.replace("Some(\"", "").replace("\")", ""), expected, "{method} {path}");
        };

        check(Method::GET, "/v2/", "None");
        check(Method::GET, "/v2", "None");
        check(Method::GET, "/v2/_catalog", "None");
        check(Method::GET, "/v2/a/b/tags/list", "Pull a/b");
        check(Method::HEAD, "/v2/a/manifests/1", "Pull a");
        check(Method::PUT, "/v2/a/manifests/1", "Push a");
        check(Method::DELETE, "/v2/a/manifests/@", "Delete a");
        check(Method::GET, "/v2/a/blobs/@", "Pull a");
        check(Method::POST, "/v2/a/blobs/uploads/", "Push a");
        check(Method::GET, "/v2/a/blobs/uploads/7", "Push a");
        check(Method::GET, "/v2/a/referrers/@", "Pull a");

        // Name components may equal protocol keywords.
        check(Method::GET, "/v2/blobs/tags/list", "Pull blobs");
        check(Method::GET, "/v2/manifests/manifests/1", "Pull manifests");
        check(Method::GET, "/v2/a/blobs/sha256:1", "DigestInvalid");
        check(Method::GET, "/v2/a/manifests/sha512:1", "DigestInvalid");
        check(Method::GET, "/v2/A/tags/list", "NameInvalid");
        check(Method::GET, "/v2/tags/list", "NameInvalid");
        check(Method::GET, "/v2/a", "NameUnknown");
        check(Method::GET, "/v1/", "NameUnknown");
    }
}
