//! Connections on which TCP notices a lost machine. Frequent HTTP/2 pings would wake both processes for that.
//!
//! A server process that hangs on a running machine is noticed late, so these suit only connections for which the agent
//! has no other server to turn to.

use super::Link;
use nix::sys::socket::{setsockopt, sockopt};
use skiff_client::grpc;
use std::time::Duration;
use tokio::net::TcpStream;
use tonic::transport::Channel;

/// After this long without a response from the server's machine, the connection fails.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const PROBE_INTERVAL_S: u32 = 1;

impl Link {
    /// Like [`Link::channel`]. Behind a gateway it is the same, because TCP may end there.
    pub(super) fn quiet_channel(&self, addr: &str) -> anyhow::Result<Channel> {
        let inner = &self.inner;
        if self.is_in_drill() || inner.gateway.target(addr, &inner.servers.borrow()).is_some() {
            return self.channel(addr);
        }

        let addr = addr.to_owned();
        let tls = skiff_identity::client_with(&inner.trust, Some(&inner.own))?;
        Ok(grpc::with_dialer(tls, grpc::SLOW_KEEPALIVE, move |tls| {
            let addr = addr.clone();
            async move {
                let stream = tokio::time::timeout(SILENCE_MAX, grpc::dial(None, &addr, tls)).await??;
                fail_on_silence(stream.get_ref().0)?;
                Ok(stream)
            }
        }))
    }
}

fn fail_on_silence(socket: &TcpStream) -> nix::Result<()> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &PROBE_INTERVAL_S)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &PROBE_INTERVAL_S)?;
    // Just below the second probe, at which the kernel checks it.
    setsockopt(socket, sockopt::TcpUserTimeout, &(SILENCE_MAX.as_millis() as u32 - 100))
}
