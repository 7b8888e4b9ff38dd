//! Authenticates and authorizes requests to a non-Kubernetes service on the API port, such as the image registry, then
//! passes them on.

use super::{ExtraService, Permission, PermissionCheck};
use crate::components::auth::authorize;
use crate::components::auth::impersonate::impersonate;
use crate::components::auth::rbac::{Attributes, Decision};
use crate::components::auth::user::{UNAUTHENTICATED, UserInfo};
use crate::handlers::request_trace::RequestTrace;
use crate::protocol::http::request::RequestInfo;
use crate::protocol::memory_budget::{self, SMALL_BYTES, cost};
use crate::server::revocation::Access;
use crate::server::{ApiServer, PeerCertificate, accounting};
use axum::body::Body;
use axum::response::Response;
use base64::Engine as _;
use http::header::{AUTHORIZATION, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Request};
use hyper::body::Body as _;
use skiff_api::status::Status;
use std::sync::Arc;
use std::time::Instant;

impl From<Permission> for Attributes {
    fn from(permission: Permission) -> Self {
        let Permission { verb, group, resource, namespace, name } = permission;
        let (resource, subresource) = resource.split_once('/').unwrap_or((&resource, ""));
        Attributes {
            verb,
            group,
            resource: resource.into(),
            subresource: subresource.into(),
            namespace,
            name,
            ..Default::default()
        }
    }
}

/// Treats a Basic password as a bearer token and ignores the user name, for clients that only support passwords.
fn convert_basic_to_bearer(headers: &mut HeaderMap) {
    let bearer = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).and_then(|text| {
        let (scheme, credentials) = text.trim().split_once(' ')?;
        let credentials = base64::engine::general_purpose::STANDARD.decode(credentials.trim()).ok()?;
        let credentials = String::from_utf8(credentials).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        Some(format!("Bearer {}", credentials.split_once(':')?.1))
    });
    if let Some(mut value) = bearer.and_then(|text| HeaderValue::from_str(&text).ok()) {
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
}

impl ApiServer {
    /// Handles a request for the extra service. `certificate` is the user of a verified client certificate.
    pub(crate) async fn handle_extra_service(
        &self,
        service: &dyn ExtraService,
        mut request: Request<Body>,
        certificate: Option<&UserInfo>,
    ) -> Response {
        let started_at = Instant::now();
        self.state.metrics.begin();
        convert_basic_to_bearer(request.headers_mut());
        let verb = request.method().as_str().to_ascii_lowercase();
        let info = RequestInfo { verb, path: request.uri().path().to_owned(), ..Default::default() };
        let mut trace = RequestTrace::of(&self.state, &request, &info);

        let (parts, body) = request.into_parts();
        let outcome = match self.admit(service, &parts, certificate, &mut trace).await {
            Ok((user, access)) => self.call_metered(service, Request::from_parts(parts, body), user, access).await,
            Err(status) => Err(status),
        };
        let response = outcome.unwrap_or_else(|status| service.error_response(&trace.record_error(status)));

        self.state.metrics.end(&info.verb, "", response.status().as_u16(), started_at.elapsed());
        trace.finish(response)
    }

    /// Calls the service. Uploads and responses count against the user's share of the memory budget.
    async fn call_metered(
        &self,
        service: &dyn ExtraService,
        mut request: Request<Body>,
        user: UserInfo,
        access: Option<Arc<Access>>,
    ) -> Result<Response, Status> {
        let (account, connection) = accounting::open(&self.state.budget, &user, &mut request);
        let is_large = request.body().size_hint().exact().is_none_or(|bytes| bytes > SMALL_BYTES as u64);
        let is_upload = is_large && !request.body().is_end_stream();
        if is_upload {
            account.hold(cost::DEFAULT).await?;
        }

        request.extensions_mut().insert(user.clone());
        let mut response = service.handle(request, self.permission_check(user, access.clone())).await;
        if let Some(access) = access {
            response = access.guard(response, connection.clone());
        }
        memory_budget::meter(response, account, connection).await
    }

    /// Authenticates and authorizes the request, and returns the user.
    async fn admit(
        &self,
        service: &dyn ExtraService,
        request: &Parts,
        certificate: Option<&UserInfo>,
        trace: &mut RequestTrace,
    ) -> Result<(UserInfo, Option<Arc<Access>>), Status> {
        let peer: Option<&PeerCertificate> = request.extensions.get();
        self.check_certificate(peer)?;
        let path = request.uri.path();
        let user = self.authenticate_request(&request.headers, peer, certificate, path).await?;
        trace.set_user(&user).await;
        if user.is_in(UNAUTHENTICATED) {
            return Err(Status::unauthorized());
        }

        let required = service.required_permission(&request.method, path).map(Attributes::from);
        let verb = request.method.as_str().to_ascii_lowercase();
        let path_attributes = Attributes { verb, path: Some(path.to_owned()), ..Default::default() };
        let attributes = required.as_ref().unwrap_or(&path_attributes);
        let impersonation = impersonate(&self.state.authorizer, &user, &request.headers, attributes).await?;
        if let Some(impersonation) = &impersonation {
            trace.set_impersonated(impersonation);
        }
        let impersonated = impersonation.map(|impersonation| impersonation.user);
        let access = Access::of(&self.state, &user, impersonated.as_ref(), &request.headers, attributes);
        let user = impersonated.unwrap_or(user);

        if let Some(required) = required {
            let decision = authorize::decide(&self.state.authorizer, &user, &required).await?;
            trace.set_decision(&decision);
            authorize::enforce(decision, &user, &required)?;
            if let Some(access) = &access {
                access.rely_on(required);
            }
        }
        Ok((user, access))
    }

    fn permission_check(&self, user: UserInfo, access: Option<Arc<Access>>) -> PermissionCheck {
        let state = self.state.clone();
        let user = Arc::new(user);
        Arc::new(move |permission| {
            let state = state.clone();
            let user = user.clone();
            let access = access.clone();
            Box::pin(async move {
                let permission = Attributes::from(permission);
                let decision = authorize::decide(&state.authorizer, &user, &permission).await;
                let is_allowed = matches!(decision, Ok(Decision::Allow(_)));
                if is_allowed && let Some(access) = access {
                    access.rely_on(permission);
                }
                is_allowed
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_may_come_as_a_password() {
        for (authorization, expected) in [
            ("Basic YW55OmEuYi5j", "Bearer a.b.c"),
            ("basic OmE6Yg==", "Bearer a:b"),
            ("Bearer x", "Bearer x"),
            ("Basic ???", "Basic ???"),
            ("Basic YW55", "Basic YW55"),
        ] {
            let mut headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_str(authorization).unwrap())]);
            convert_basic_to_bearer(&mut headers);
            assert_eq!(headers[AUTHORIZATION], expected, "{authorization}");
        }
    }
}
