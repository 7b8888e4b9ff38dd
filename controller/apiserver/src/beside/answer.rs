//! The way of a request to such a service: who asks, may they, and only then the service.

use super::{Beside, May, Right};
use crate::auth::authorize;
use crate::auth::impersonate::impersonate;
use crate::auth::rbac::{Attributes, Decision};
use crate::auth::user::{UNAUTHENTICATED, UserInfo};
use crate::http::request::RequestInfo;
use crate::notices::Notices;
use crate::server::{ApiServer, PeerCertificate};
use axum::body::Body;
use axum::response::Response;
use base64::Engine as _;
use http::header::{AUTHORIZATION, HeaderValue};
use http::request::Parts;
use http::{HeaderMap, Request};
use skiff_api::status::Status;
use std::sync::Arc;
use std::time::Instant;

impl From<Right> for Attributes {
    fn from(right: Right) -> Self {
        let Right { verb, group, resource, namespace, name } = right;
        Attributes { verb, group, resource, namespace, name, ..Default::default() }
    }
}

/// Clients that know passwords only send a token as one: it counts as the token, whatever the name beside it.
fn token_for_password(headers: &mut HeaderMap) {
    let basic = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).and_then(|text| {
        let (scheme, pair) = text.trim().split_once(' ')?;
        let pair = base64::engine::general_purpose::STANDARD.decode(pair.trim()).ok()?;
        let pair = String::from_utf8(pair).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        Some(format!("Bearer {}", pair.split_once(':')?.1))
    });
    if let Some(mut value) = basic.and_then(|text| HeaderValue::from_str(&text).ok()) {
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
}

impl ApiServer {
    /// Answers a request for a service beside the API. `certificate` is the user of a verified client certificate.
    pub(crate) async fn beside(
        &self,
        service: &dyn Beside,
        mut request: Request<Body>,
        certificate: Option<&UserInfo>,
    ) -> Response {
        let began = Instant::now();
        self.state.metrics.begin();
        token_for_password(request.headers_mut());
        let verb = request.method().as_str().to_ascii_lowercase();
        let info = RequestInfo { verb, path: request.uri().path().to_owned(), ..Default::default() };
        let mut told = Notices::of(&self.state, &request, &info);
        let (parts, body) = request.into_parts();
        let response = match self.admit(service, &parts, certificate, &mut told).await {
            Ok(user) => service.answer(Request::from_parts(parts, body), self.judge(user)).await,
            Err(status) => service.refuse(&told.refused(status)),
        };
        self.state.metrics.end(&info.verb, "", response.status().as_u16(), began.elapsed());
        told.finish(response)
    }

    /// Who asks, if they may ask this.
    async fn admit(
        &self,
        service: &dyn Beside,
        request: &Parts,
        certificate: Option<&UserInfo>,
        told: &mut Notices,
    ) -> Result<UserInfo, Status> {
        let shown: Option<&PeerCertificate> = request.extensions.get();
        self.is_good(shown)?;
        let path = request.uri.path();
        let user = self.who_asks(&request.headers, shown, certificate, path).await?;
        told.known(&user).await;
        if user.is_in(UNAUTHENTICATED) {
            return Err(Status::unauthorized());
        }
        let wanted = service.needs(&request.method, path).map(Attributes::from);
        let verb = request.method.as_str().to_ascii_lowercase();
        let visit = Attributes { verb, path: Some(path.to_owned()), ..Default::default() };
        let other =
            impersonate(&self.state.authorizer, &user, &request.headers, wanted.as_ref().unwrap_or(&visit)).await?;
        other.iter().for_each(|other| told.acts_as(other));
        let user = other.map_or(user, |other| other.user);
        if let Some(wanted) = wanted {
            let decision = authorize::decide(&self.state.authorizer, &user, &wanted).await?;
            told.decided(&decision);
            authorize::enforce(decision, &user, &wanted)?;
        }
        Ok(user)
    }

    fn judge(&self, user: UserInfo) -> May {
        let (state, user) = (self.state.clone(), Arc::new(user));
        Arc::new(move |right| {
            let (state, user) = (state.clone(), user.clone());
            Box::pin(async move {
                matches!(authorize::decide(&state.authorizer, &user, &right.into()).await, Ok(Decision::Allow(_)))
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_may_come_as_a_password() {
        let check = |sent: &str, expect: &str| {
            let mut headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_str(sent).unwrap())]);
            token_for_password(&mut headers);
            assert_eq!(headers[AUTHORIZATION], expect, "{sent}");
        };
        check("Basic YW55OmEuYi5j", "Bearer a.b.c");
        check("basic OmE6Yg==", "Bearer a:b");
        check("Bearer x", "Bearer x");
        check("Basic ???", "Basic ???");
        check("Basic YW55", "Basic YW55");
    }
}
