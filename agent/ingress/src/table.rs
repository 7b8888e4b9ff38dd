//! Everything by which a request is served, as one value. A copy shares what did not change.

use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdMap;
use skiff_routing::{BackendTls, Target};

use crate::certificates::Certificates;
use crate::connector::Connector;
use crate::routes::Routes;
use crate::site::Site;
use crate::trust::Numbered;

/// What pods are spoken to in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Speaks {
    #[default]
    Http1,
    /// Without asking first.
    Http2,
}

impl Speaks {
    /// By the `appProtocol` of a port. Source: Kubernetes documentation, "Service", "Application protocol".
    pub fn of(app_protocol: Option<&str>) -> Speaks {
        match app_protocol {
            Some("kubernetes.io/h2c" | "h2c" | "grpc") => Speaks::Http2,
            _ => Speaks::Http1,
        }
    }
}

/// Where the pods of a target are.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Backend {
    pub endpoints: Vec<SocketAddr>,
    pub speaks: Speaks,
}

/// See the module.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Table {
    pub routes: Arc<Routes>,
    pub certificates: Arc<Certificates>,
    backends: OrdMap<Target, Arc<Backend>>,
}

impl Table {
    /// None where there is no such Service, or it has no such port.
    pub fn backend(&self, target: &Target) -> Option<&Arc<Backend>> {
        self.backends.get(target)
    }

    /// The connector for a route of this site, if the route wants TLS. None where it does and cannot have it: nothing is sent in the clear instead.
    pub(crate) fn security(&self, site: &Site, tls: Option<&BackendTls>) -> Option<Option<&Arc<Numbered<Connector>>>> {
        tls.map_or(Some(None), |tls| self.certificates.trust.connector(site, tls).map(Some))
    }

    pub fn set_backend(&mut self, target: &Target, backend: Option<Backend>) {
        match backend {
            None => drop(self.backends.remove(target)),
            Some(now) if self.backends.get(target).is_some_and(|known| **known == now) => {}
            Some(now) => drop(self.backends.insert(target.clone(), Arc::new(now))),
        }
    }

    /// Forgets targets to which no request goes any more.
    pub fn keep_targets(&mut self) {
        let wanted = self.routes.targets();
        let gone: Vec<_> = self.backends.keys().filter(|target| !wanted.contains(target)).cloned().collect();
        gone.iter().for_each(|target| drop(self.backends.remove(target)));
    }

    /// All pods to which a request may go.
    pub fn endpoints(&self) -> impl Iterator<Item = SocketAddr> {
        self.backends.values().flat_map(|backend| backend.endpoints.iter().copied())
    }
}
