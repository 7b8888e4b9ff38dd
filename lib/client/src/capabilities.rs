//! Finds out what a server can do. No other code of the client concludes a release from a response.

use crate::api::Api;
use crate::error::{Error, Result};
use anyhow::anyhow;
use skiff_routes::Endpoint;
use skiff_routes::capabilities::{Capabilities, GET};
use skiff_types::meta;

/// The ways in which a server rejects a path that it does not know. Which one depends on the user's rights.
fn may_be_unknown_path(error: &Error) -> bool {
    matches!(error, Error::Forbidden(_) | Error::NotFound(_) | Error::MethodNotAllowed(_))
}

impl Api {
    /// The release and the capabilities of the server that responds.
    pub async fn capabilities(&self) -> Result<Capabilities> {
        match self.get(&GET.endpoint.path).await {
            Err(error) if may_be_unknown_path(&error) => {
                let version = self.get("/version").await?;
                Ok(Capabilities::from_git_version(meta::str_at(&version, &["gitVersion"])))
            }
            stated => Ok(skiff_json::from_value(stated?)?),
        }
    }

    async fn explain(&self, endpoint: &Endpoint, error: Error) -> Error {
        // The other paths lead to a node.
        if !may_be_unknown_path(&error) || !endpoint.path.starts_with("/skiff/") {
            return error;
        }

        match Box::pin(self.capabilities()).await {
            Ok(stated) => {
                let objection = stated.objection("the server", endpoint.capability);
                objection.map_or(error, |objection| Error::Unsupported(anyhow!(objection)))
            }
            Err(cause) => {
                tracing::debug!("cannot read the server's capabilities: {cause:#}");
                error
            }
        }
    }

    /// Replaces the error of a route with [`Error::Unsupported`] if the server is too old for it. The server is asked
    /// only after such an error, so a request that succeeds costs nothing more.
    pub async fn explained<T>(&self, endpoint: &Endpoint, response: Result<T>) -> Result<T> {
        match response {
            Ok(value) => Ok(value),
            Err(error) => Err(self.explain(endpoint, error).await),
        }
    }
}
