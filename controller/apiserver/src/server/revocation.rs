//! Ends a watch, a log, an exec or another stream once its user has lost the access that admitted it.
//!
//! Each stream checks its permissions when RBAC changes, and costs nothing otherwise. Only a project's credential is
//! also authenticated again, because other tokens expire routinely while their streams are in use.

use crate::components::auth::authenticate::{authenticate, bearer_token};
use crate::components::auth::authorize;
use crate::components::auth::impersonate::impersonate;
use crate::components::auth::rbac::{Attributes, Decision};
use crate::components::auth::user::{MASTERS, UserInfo};
use crate::handlers::state::State;
use crate::protocol::memory_budget::Connection;
use axum::body::Body;
use axum::response::Response;
use futures_util::stream::{self, StreamExt as _};
use http::{HeaderMap, StatusCode};
use hyper::body::Body as _;
use parking_lot::Mutex;
use skiff_api::admission::deployer;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// A binding that is replaced within this time interrupts nothing.
const SETTLE: Duration = Duration::from_secs(1);
const CREDENTIAL_INTERVAL: Duration = Duration::from_secs(2);
/// A client that does not read the end of its response within this time loses its connection.
const READ_WAIT: Duration = Duration::from_secs(1);
/// A request may check a permission for each of many namespaces.
const PERMISSIONS_MAX: usize = 256;

/// What a request has relied on.
pub struct Access {
    state: Arc<State>,
    requester: UserInfo,
    /// Set if the requester impersonates this user.
    impersonated: Option<UserInfo>,
    /// Empty unless they are needed to authenticate or to impersonate again.
    headers: HeaderMap,
    request: Attributes,
    permissions: Mutex<Vec<Attributes>>,
}

impl Access {
    /// `None` for an administrator, who cannot lose a permission, and for a node, whose connection is closed instead.
    pub fn of(
        state: &Arc<State>,
        requester: &UserInfo,
        impersonated: Option<&UserInfo>,
        headers: &HeaderMap,
        request: &Attributes,
    ) -> Option<Arc<Access>> {
        let user = impersonated.unwrap_or(requester);
        if requester.is_in(MASTERS) && user.is_in(MASTERS) || requester.node().is_some() {
            return None;
        }

        let needs_headers = impersonated.is_some() || requester.is_in(deployer::GROUP);
        Some(Arc::new(Access {
            state: state.clone(),
            requester: requester.clone(),
            impersonated: impersonated.cloned(),
            headers: if needs_headers { headers.clone() } else { HeaderMap::new() },
            request: request.clone(),
            permissions: Mutex::default(),
        }))
    }

    fn user(&self) -> &UserInfo {
        self.impersonated.as_ref().unwrap_or(&self.requester)
    }

    /// Notes a permission that was granted. One from a webhook is left out, because its loss cannot be observed.
    pub fn rely_on(&self, permission: Attributes) {
        let mut permissions = self.permissions.lock();
        if permissions.len() < PERMISSIONS_MAX && self.state.authorizer.policy.allows(self.user(), &permission) {
            permissions.push(permission);
        }
    }

    /// Ties a streamed or upgraded response to this access.
    pub fn guard(self: Arc<Self>, response: Response, connection: Connection) -> Response {
        let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if !is_upgrade && response.body().size_hint().exact().is_some() {
            return response;
        }

        let finished = CancellationToken::new();
        let (revoked, close) = match is_upgrade {
            true => (connection.revoked.clone(), connection.severed.clone()),
            false => (CancellationToken::new(), connection.close.clone()),
        };
        tokio::spawn(finished.clone().run_until_cancelled_owned(self.enforce(revoked.clone(), close)));

        let guard = finished.drop_guard();
        if is_upgrade {
            connection.keep_while_open(guard);
            return response;
        }

        // An error tells the client that the response is incomplete.
        response.map(|body| {
            let chunks = body.into_data_stream().take_until(revoked.clone().cancelled_owned());
            let ending = stream::once(async move {
                drop(guard);
                revoked.is_cancelled().then(|| Err(axum::Error::new("the user has lost access")))
            });
            Body::from_stream(chunks.chain(ending.filter_map(std::future::ready)))
        })
    }

    async fn enforce(self: Arc<Self>, revoked: CancellationToken, close: CancellationToken) {
        let has_token = bearer_token(&self.headers).is_some();
        tokio::select! {
            () = self.permission_lost() => {}
            () = self.credential_lost(), if self.requester.is_in(deployer::GROUP) && has_token => {}
        }
        tracing::info!(user = self.requester.name, "ended a stream whose user has lost access");
        revoked.cancel();

        sleep(READ_WAIT).await;
        close.cancel();
    }

    async fn permission_lost(&self) {
        let mut changes = self.state.authorizer.policy.changes();
        loop {
            if !self.is_permitted().await {
                return;
            }

            // The sender lives as long as the state.
            changes.changed().await.unwrap_or_default();
            sleep(SETTLE).await;
            changes.mark_unchanged();
        }
    }

    async fn is_permitted(&self) -> bool {
        let authorizer = &self.state.authorizer;
        let mut doubtful = self.permissions.lock().clone();
        doubtful.retain(|permission| !authorizer.policy.allows(self.user(), permission));

        for permission in &doubtful {
            if !matches!(authorize::decide(authorizer, self.user(), permission).await, Ok(Decision::Allow(_))) {
                return false;
            }
        }

        let impersonation = impersonate(authorizer, &self.requester, &self.headers, &self.request).await;
        !impersonation.is_err_and(|status| status.code == 403)
    }

    /// A server without a quorum cannot tell whether the account exists, and ends nothing for that.
    async fn credential_lost(&self) {
        loop {
            sleep(CREDENTIAL_INTERVAL).await;
            let authenticated = authenticate(&self.state.authenticator, &self.headers, None, "").await;
            if authenticated.is_err_and(|status| status.code == 401) {
                return;
            }
        }
    }
}
