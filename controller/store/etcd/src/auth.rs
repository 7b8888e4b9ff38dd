//! etcd's Auth service with authentication permanently disabled. Access is controlled by client certificates instead.

use crate::api::EtcdApi;
use crate::error;
use skiff_proto::etcd::etcdserverpb as pb;
use tonic::{Request, Response, Status};

fn unsupported() -> Status {
    Status::unimplemented("etcdserver: Skiff's store has no users or roles; clients authenticate by certificate")
}

macro_rules! rejected_methods {
    ($($method:ident, $request:ident, $response:ident, $error:expr;)*) => {
        #[tonic::async_trait]
        impl pb::auth_server::Auth for EtcdApi {
            async fn auth_status(
                &self,
                _: Request<pb::AuthStatusRequest>,
            ) -> Result<Response<pb::AuthStatusResponse>, Status> {
                let header = self.header();
                Ok(Response::new(pb::AuthStatusResponse { header, enabled: false, auth_revision: 1 }))
            }
            async fn auth_disable(
                &self,
                _: Request<pb::AuthDisableRequest>,
            ) -> Result<Response<pb::AuthDisableResponse>, Status> {
                Ok(Response::new(pb::AuthDisableResponse { header: self.header() }))
            }
            async fn user_list(
                &self,
                _: Request<pb::AuthUserListRequest>,
            ) -> Result<Response<pb::AuthUserListResponse>, Status> {
                Ok(Response::new(pb::AuthUserListResponse { header: self.header(), users: Vec::new() }))
            }
            async fn role_list(
                &self,
                _: Request<pb::AuthRoleListRequest>,
            ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
                Ok(Response::new(pb::AuthRoleListResponse { header: self.header(), roles: Vec::new() }))
            }
            $(async fn $method(&self, _: Request<pb::$request>) -> Result<Response<pb::$response>, Status> {
                Err($error)
            })*
        }
    };
}

rejected_methods! {
    auth_enable, AuthEnableRequest, AuthEnableResponse, error::root_user_missing();
    authenticate, AuthenticateRequest, AuthenticateResponse, error::auth_not_enabled();
    user_add, AuthUserAddRequest, AuthUserAddResponse, unsupported();
    user_get, AuthUserGetRequest, AuthUserGetResponse, error::user_not_found();
    user_delete, AuthUserDeleteRequest, AuthUserDeleteResponse, error::user_not_found();
    user_change_password, AuthUserChangePasswordRequest, AuthUserChangePasswordResponse, error::user_not_found();
    user_grant_role, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse, error::user_not_found();
    user_revoke_role, AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse, error::user_not_found();
    role_add, AuthRoleAddRequest, AuthRoleAddResponse, unsupported();
    role_get, AuthRoleGetRequest, AuthRoleGetResponse, error::role_not_found();
    role_delete, AuthRoleDeleteRequest, AuthRoleDeleteResponse, error::role_not_found();
    role_grant_permission, AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse, error::role_not_found();
    role_revoke_permission, AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, error::role_not_found();
}
