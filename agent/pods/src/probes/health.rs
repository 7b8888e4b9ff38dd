//! Client for `grpc.health.v1.Health/Check`, used by gRPC probes.
//!
//! Both messages have a single field, so they are encoded directly, without generated code.

use http_body_util::{BodyExt, Full, Limited};
use hyper::Request;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use std::net::IpAddr;
use tokio::net::TcpStream;

const SERVING: u64 = 1;
/// The response is one small integer. Anything larger counts as a failure.
const RESPONSE_BYTES_MAX: usize = 1024;

/// Checks a service's health over an established connection.
pub async fn check(stream: TcpStream, ip: IpAddr, port: u16, service: &str) -> Result<String, String> {
    let fail = |error: String| format!("grpc {ip}:{port}: {error}");
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .map_err(|error| fail(error.to_string()))?;
    let driver = AbortOnDrop(Mutex::new(Some(tokio::spawn(connection))));

    let request = Request::post(format!("http://{}/grpc.health.v1.Health/Check", std::net::SocketAddr::new(ip, port)))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("user-agent", "kube-probe/1.36")
        .body(Full::new(bytes::Bytes::from(encode(service))))
        .map_err(|error| fail(error.to_string()))?;
    let response = sender.send_request(request).await.map_err(|error| fail(error.to_string()))?;

    let header_status = response.headers().get("grpc-status").cloned();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
        .collect()
        .await
        .map_err(|error| fail(error.to_string()))?;
    let trailer_status = body.trailers().and_then(|trailers| trailers.get("grpc-status").cloned());
    drop(driver);

    match trailer_status.or(header_status).as_ref().and_then(|status| status.to_str().ok()) {
        Some("0") => {}
        other => {
            return Err(format!(
                "service unhealthy: the health call ended with gRPC status {}",
                other.unwrap_or("unknown")
            ));
        }
    }
    match decode(&body.to_bytes()) {
        Some(SERVING) => Ok("service healthy".into()),
        other => Err(format!("service unhealthy (responded with status {})", other.unwrap_or_default())),
    }
}

struct AbortOnDrop<T>(Mutex<Option<tokio::task::JoinHandle<T>>>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        if let Some(task) = self.0.get_mut().take() {
            task.abort();
        }
    }
}

/// A frame (no compression, length) around `HealthCheckRequest { string service = 1 }`.
fn encode(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        message.push(0x0a);
        let mut length = service.len();
        while length >= 0x80 {
            message.push(length as u8 | 0x80);
            length >>= 7;
        }
        message.push(length as u8);
        message.extend_from_slice(service.as_bytes());
    }

    let mut frame = vec![0];
    frame.extend_from_slice(&(message.len() as u32).to_be_bytes());
    frame.extend_from_slice(&message);
    frame
}

/// The status of a framed `HealthCheckResponse { enum status = 1 }`; an absent field is 0, unknown.
fn decode(frame: &[u8]) -> Option<u64> {
    let message = frame.get(5..)?;
    match message {
        [] => Some(0),
        [0x08, value, ..] => Some(u64::from(*value)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_messages_use_grpc_framing() {
        assert_eq!(encode(""), [0, 0, 0, 0, 0]);
        assert_eq!(encode("ab"), [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
        assert_eq!(encode(&"x".repeat(200))[5..8], [0x0a, 200, 1]);

        for (frame, expected) in [(&[0, 0, 0, 0, 2, 8, 1][..], Some(1)), (&[0, 0, 0, 0, 0], Some(0)), (&[0], None)] {
            assert_eq!(decode(frame), expected);
        }
    }
}
