//! Connections on which TCP notices a lost machine. Frequent HTTP/2 pings would wake both processes for that.
//!
//! A server process that hangs on a running machine is noticed late, so these suit only connections for which the agent
//! has no other server to turn to.

use super::Link;
use super::round_trip::ObservedSocket;
use nix::sys::socket::{setsockopt, sockopt};
use skiff_client::grpc;
use std::sync::Weak;
use std::time::Duration;
use tokio::net::TcpStream;
use tonic::transport::Channel;

/// After this long without a response from the server's machine, the connection fails. A distant one gets longer.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const PROBE_INTERVAL_S: u32 = 1;

impl Link {
    /// Like [`Link::channel`]. Behind a gateway it is the same, because TCP may end there.
    pub(super) fn quiet_channel(&self, addr: &str, observer: Weak<ObservedSocket>) -> anyhow::Result<Channel> {
        let inner = &self.inner;
        if self.is_in_drill() || inner.gateway.target(addr, &inner.servers.borrow()).is_some() {
            return self.observed_channel(addr, observer);
        }

        let link = self.clone();
        let addr = addr.to_owned();
        let tls = skiff_identity::client_with(&inner.trust, Some(&inner.own))?;
        Ok(grpc::with_dialer(tls, grpc::SLOW_KEEPALIVE, move |tls| {
            let link = link.clone();
            let addr = addr.clone();
            let dial = link.clone().dial(addr.clone(), None, observer.clone(), tls);
            async move {
                let stream =
                    tokio::time::timeout(SILENCE_MAX + link.inner.round_trips.allowance(&addr), dial).await??;
                fail_on_silence(stream.get_ref().0, SILENCE_MAX + link.inner.round_trips.allowance(&addr))?;
                Ok(stream)
            }
        }))
    }
}

fn fail_on_silence(socket: &TcpStream, silence_max: Duration) -> nix::Result<()> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &PROBE_INTERVAL_S)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &PROBE_INTERVAL_S)?;
    // Just below a probe, at which the kernel checks it.
    setsockopt(socket, sockopt::TcpUserTimeout, &(silence_max.as_millis() as u32 - 100))
}
