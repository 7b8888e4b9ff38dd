//! Immutable snapshot of the ingress proxy's configuration: routes, TLS certificates and backends. Clones share
//! unchanged data.

use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdMap;
use skiff_routing::{BackendTls, Target};

use crate::certificates::Certificates;
use crate::connector::Connector;
use crate::routes::Routes;
use crate::site::Site;
use crate::trust::WithId;

/// The HTTP version used toward pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BackendProtocol {
    #[default]
    Http1,
    /// With prior knowledge, without negotiation.
    Http2,
}

impl BackendProtocol {
    /// Derives the protocol from a port's `appProtocol`. Source: Kubernetes documentation, "Service", "Application
    /// protocol".
    pub fn from_app_protocol(app_protocol: Option<&str>) -> BackendProtocol {
        match app_protocol {
            Some("kubernetes.io/h2c" | "h2c" | "grpc") => BackendProtocol::Http2,
            _ => BackendProtocol::Http1,
        }
    }
}

/// The endpoints of a Service port.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Backend {
    pub endpoints: Vec<SocketAddr>,
    pub protocol: BackendProtocol,
}

/// Everything needed to route a request.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Table {
    pub routes: Arc<Routes>,
    pub certificates: Arc<Certificates>,
    backends: OrdMap<Target, Arc<Backend>>,
}

impl Table {
    /// `None` if the Service or port does not exist.
    pub fn backend(&self, target: &Target) -> Option<&Arc<Backend>> {
        self.backends.get(target)
    }

    /// The TLS connector for a route, or `Some(None)` for plaintext. `None` if TLS is required but unavailable; there
    /// is no plaintext fallback.
    pub(crate) fn backend_connector(
        &self,
        site: &Site,
        tls: Option<&BackendTls>,
    ) -> Option<Option<&Arc<WithId<Connector>>>> {
        tls.map_or(Some(None), |tls| self.certificates.trust.connector(site, tls).map(Some))
    }

    pub fn set_backend(&mut self, target: &Target, backend: Option<Backend>) {
        match backend {
            None => drop(self.backends.remove(target)),
            Some(now) if self.backends.get(target).is_some_and(|known| **known == now) => {}
            Some(now) => drop(self.backends.insert(target.clone(), Arc::new(now))),
        }
    }

    /// Drops backends that no route references.
    pub fn prune_backends(&mut self) {
        let wanted = self.routes.targets();
        let gone: Vec<_> = self.backends.keys().filter(|target| !wanted.contains(target)).cloned().collect();
        gone.iter().for_each(|target| drop(self.backends.remove(target)));
    }

    /// The endpoints of all backends.
    pub fn endpoints(&self) -> impl Iterator<Item = SocketAddr> {
        self.backends.values().flat_map(|backend| backend.endpoints.iter().copied())
    }
}
