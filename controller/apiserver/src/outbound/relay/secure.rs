//! TLS client handshake over an existing connection.

use crate::outbound::dialer::Connection;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// Handshake timeout, for peers that accept a connection but never respond.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// # Errors
/// A message that describes why the handshake failed.
pub async fn secure(
    connection: Connection,
    config: ClientConfig,
    name: ServerName<'static>,
) -> Result<Connection, String> {
    let handshake = TlsConnector::from(Arc::new(config)).connect(name, connection);
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => Ok(Box::new(stream)),
        Ok(Err(error)) => Err(format!("tls: {error}")),
        Err(_) => Err(format!("tls: handshake timed out after {} s", HANDSHAKE_TIMEOUT.as_secs())),
    }
}
