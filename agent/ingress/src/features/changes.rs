//! Applies a rule's annotations to one request: limits, access checks and redirects first, then the changes to the
//! request and its response.

use crate::backend::pool::ConnectTimeout;
use crate::features::access::{Check, Grant};
use crate::features::clients::Slot;
use crate::request::headers;
use crate::request::response::LocalReply;
use crate::routing::annotated::{hashed_pod, session_cookie, session_pod};
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue, SET_COOKIE};
use http::uri::PathAndQuery;
use http::{Response, StatusCode, request};
use skiff_routing::annotations::Behavior;
use std::net::SocketAddr;
use std::time::Instant;

/// How an admitted request is forwarded.
pub struct Changes<'t> {
    pub behavior: &'t Behavior,
    /// The index of the action's backend.
    pub backend: usize,
    /// The pod to try first.
    pub pod: Option<SocketAddr>,
    pub slot: Option<Slot>,
    path: Option<PathAndQuery>,
    grant: Grant,
    is_https: bool,
}

impl<'t> Changes<'t> {
    /// The error is the response to a request that must not reach a pod.
    pub async fn decide(behavior: &'t Behavior, check: Check<'_>) -> Result<Changes<'t>, LocalReply> {
        let request = check.request;
        let too_many = || LocalReply::new(StatusCode::SERVICE_UNAVAILABLE, "too many requests from your address");
        let admit = |limits| check.state.admit(limits, request.client, Instant::now()).ok_or_else(too_many);
        let slot = behavior.limits.as_ref().map(admit).transpose()?;

        let mut grant = check.run().await?;
        if let Some((code, template)) = &behavior.redirect {
            return Err(request.redirect(*code, template));
        }

        for (name, value) in &behavior.headers {
            if let Ok(value) = HeaderValue::try_from(request.text(value)) {
                grant.request_headers.insert(*name, value);
            }
        }

        let endpoints = |index: usize| {
            let backend =
                check.rule.action.shares.get(index).and_then(|share| check.table.backend(share.target.as_ref()?));
            backend.map_or(&[][..], |backend| &backend.endpoints)
        };
        let is_ready = |index| !endpoints(index).is_empty();
        let by_pattern =
            check.annotated.canary_by_pattern(request.headers, is_ready, check.rule.namespace(), check.matcher).await?;
        let backend = check.annotated.backend(request.headers, by_pattern, endpoints);
        let pod = match &behavior.affinity {
            Some(affinity) => session_pod(affinity, request.headers, endpoints(backend)),
            None => behavior.hash_by.as_ref().and_then(|key| hashed_pod(&request.text(key), endpoints(backend))),
        };

        let path = behavior.rewrite.as_ref().map(|template| request.rewrite(template)).transpose()?;
        Ok(Changes { behavior, backend, pod, slot, path, grant, is_https: request.scheme == "https" })
    }

    /// Runs after the proxy has set its own headers.
    pub fn edit_request(&self, request: &mut request::Parts) {
        let access = &self.behavior.access;
        let fields: &mut HeaderMap = &mut request.headers;
        if access.basic.is_some() {
            fields.remove(AUTHORIZATION);
        }

        // Pods trust these, so a client's values must go even if the authentication server sent none.
        for name in access.external.iter().flat_map(|external| &external.response_headers) {
            headers::remove_spellings(fields, name);
        }
        fields.extend(self.grant.request_headers.clone());

        if let Some(path) = &self.path {
            request.uri = path.clone().into();
        }
        if let Some(limit) = self.behavior.connect_timeout {
            request.extensions.insert(ConnectTimeout(limit));
        }
    }

    /// `pod` is the one that responded, and `path` that of the rule.
    pub fn edit_response<B>(&self, response: &mut Response<B>, pod: SocketAddr, path: &str) {
        let new_session_affinity = self.behavior.affinity.as_ref().filter(|_| self.pod != Some(pod));
        let session = new_session_affinity.and_then(|affinity| session_cookie(affinity, &pod, path, self.is_https));
        let should_always_set =
            self.behavior.access.external.as_ref().is_some_and(|external| external.always_set_cookie);
        let auth_cookies =
            if should_always_set || response.status().as_u16() < 400 { &self.grant.cookies[..] } else { &[] };
        for cookie in session.iter().chain(auth_cookies) {
            response.headers_mut().append(SET_COOKIE, cookie.clone());
        }
    }
}
