//! Per-registry host configuration: CA certificates, plain HTTP and mirrors.
//!
//! Each registry has a directory, `HOST` or `HOST:PORT`, with the files `ca.crt` and `mirrors`; a mirror's may have
//! `password`. They are read on each pull, so a pod that is waiting for its image gets it as soon as the file exists.

use crate::auth::credentials::Credentials;
use crate::error::{Context, Error, Result, on};
use crate::name::ImageName;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use url::Url;

/// The machine-wide registry configuration directory.
pub const REGISTRIES_DIR: &str = "/etc/skiff/registries";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Registry settings of this process, in addition to [`REGISTRIES_DIR`].
#[derive(Clone, Default)]
pub struct RegistryHosts {
    /// Registries without TLS.
    pub insecure: Vec<String>,
    /// An additional configuration directory.
    pub dir: Option<PathBuf>,
    /// Additional CA certificates by registry.
    pub ca_certs: Vec<(String, CertificateDer<'static>)>,
}

/// A repository at a registry, or at a mirror of it.
#[derive(Debug)]
pub struct Endpoint {
    /// `host` or `host:port`.
    pub host: String,
    pub repository: String,
    /// Without TLS.
    pub plain: bool,
    /// CAs trusted in addition to the system's.
    pub ca_certs: Vec<CertificateDer<'static>>,
}

impl RegistryHosts {
    /// The upstream registry endpoint for an image name.
    pub fn origin(&self, name: &ImageName) -> Result<Endpoint> {
        let host = name.registry.clone();
        let ca_certs = self.ca_certs_of(&host)?;
        let is_insecure = self.insecure.contains(&host) || (is_local(&host) && ca_certs.is_empty());
        Ok(Endpoint { host, repository: name.repository.clone(), plain: is_insecure, ca_certs })
    }

    /// The mirrors to try before the upstream registry, in order.
    pub fn mirrors(&self, name: &ImageName) -> Result<Vec<Endpoint>> {
        let mut endpoints = Vec::new();
        for (path, text) in self.files(&name.registry, "mirrors")? {
            let format = |reason| Error::Format { what: path.display().to_string(), reason };
            for mirror in mirrors(&text, &name.repository).map_err(format)? {
                endpoints.push(Endpoint { ca_certs: self.ca_certs_of(&mirror.host)?, ..mirror });
            }
        }
        Ok(endpoints)
    }

    /// This machine's credentials for a mirror.
    pub fn password_of(&self, mirror: &Endpoint) -> Result<Option<Credentials>> {
        let Some((path, text)) = self.files(&mirror.host, "password")?.into_iter().next() else { return Ok(None) };
        let malformed =
            || Error::Format { what: path.display().to_string(), reason: "it must hold USER:PASSWORD".into() };
        let (username, password) = text.trim_end_matches(['\r', '\n']).split_once(':').ok_or_else(malformed)?;
        Ok(Some(Credentials { username: username.into(), password: password.into() }))
    }

    /// Trusts the CA certificates in a PEM file for one registry.
    pub fn trust(&mut self, host: &str, path: &Path) -> Result<()> {
        let parsed = certificates(path, &read(path).context(on("read", path))?)?;
        self.ca_certs.extend(parsed.into_iter().map(|authority| (host.to_owned(), authority)));
        Ok(())
    }

    fn ca_certs_of(&self, host: &str) -> Result<Vec<CertificateDer<'static>>> {
        let configured = self.ca_certs.iter().filter(|(cert_host, _)| cert_host == host);
        let mut authorities: Vec<_> = configured.map(|(_, authority)| authority.clone()).collect();
        for (path, text) in self.files(host, "ca.crt")? {
            authorities.extend(certificates(&path, &text)?);
        }
        Ok(authorities)
    }

    /// The paths and contents of a registry's files of this name.
    fn files(&self, host: &str, name: &str) -> Result<Vec<(PathBuf, String)>> {
        let mut files = Vec::new();
        let dirs = self.dir.as_deref().into_iter().chain([Path::new(REGISTRIES_DIR)]);
        // The registry name comes from a pod spec and may be `..`.
        for path in dirs.filter(|_| !host.starts_with('.')).map(|dir| dir.join(host).join(name)) {
            match read(&path) {
                Ok(text) => files.push((path, text)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error).context(on("read", &path)),
            }
        }
        Ok(files)
    }
}

fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    skiff_base::text::decode(&bytes)
}

fn certificates(path: &Path, text: &str) -> Result<Vec<CertificateDer<'static>>> {
    let parsed: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    parsed.ok().filter(|parsed| !parsed.is_empty()).ok_or_else(|| Error::Format {
        what: path.display().to_string(),
        reason: "it must hold certificates in PEM form (-----BEGIN CERTIFICATE-----)".into(),
    })
}

/// Whether a registry's name is a loopback address. It then needs no TLS, unless a CA is configured for it.
fn is_local(registry: &str) -> bool {
    let host = match registry.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => registry.split(':').next(),
    };
    host.is_some_and(|host| host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback()))
}

/// Parses a mirrors file, with one `[http[s]://]HOST[:PORT][/PREFIX]` per line, into endpoints for a repository.
fn mirrors(text: &str, repository: &str) -> std::result::Result<Vec<Endpoint>, String> {
    let mirror = |line: &str| {
        let url = if line.contains("://") { Url::parse(line) } else { Url::parse(&format!("https://{line}")) }.ok()?;
        let is_valid = matches!(url.scheme(), "http" | "https") && !line.contains(['@', '?', ' ']);
        is_valid.then(|| Endpoint {
            host: url.authority().to_owned(),
            repository: format!("{}/{repository}", url.path().trim_end_matches('/'))[1..].to_owned(),
            plain: url.scheme() == "http",
            ca_certs: Vec::new(),
        })
    };

    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    // Omits the line itself, which may contain a password, because this error appears in pod events.
    let invalid_line =
        |number: usize| format!("line {number} must be https://HOST[:PORT][/PREFIX], or the same with http");
    let lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty());
    lines.map(|(number, line)| mirror(line).ok_or_else(|| invalid_line(number))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_mirror_files() {
        for (text, expected) in [
            ("# none\n\n", ""),
            ("m.example", "false m.example library/web"),
            ("https://m.example:8443/hub/ # ours", "false m.example:8443 hub/library/web"),
            ("http://a:5000\r\n[::1]:1/x/y", "true a:5000 library/web, false [::1]:1 x/y/library/web"),
            ("a\n\nftp://b", "line 3"),
            ("https://user:secret@m.example", "line 1"),
            ("a/x b/y", "line 1"),
        ] {
            let describe =
                |endpoint: &Endpoint| format!("{} {} {}", endpoint.plain, endpoint.host, endpoint.repository);
            let actual = mirrors(text, "library/web")
                .map(|endpoints| endpoints.iter().map(describe).collect::<Vec<_>>().join(", "));
            assert_eq!(actual.unwrap_or_else(|error| error[..6].to_owned()), expected, "{text}");
        }
    }

    #[test]
    fn recognizes_loopback_registries() {
        for (registry, expected) in [
            ("localhost:5000", true),
            ("127.0.0.2", true),
            ("[::1]:5000", true),
            ("127.evil.example", false),
            ("localhost.example", false),
        ] {
            assert_eq!(is_local(registry), expected, "{registry}");
        }
    }
}
