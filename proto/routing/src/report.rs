//! What a node says of Gateways in the message of its condition `IngressReady`: people read it, and so does the controller that writes their status.

use crate::socket::Socket;

const PORTS: &str = "Gateways are served on ";
const UNUSABLE: &str = "no usable certificate is in ";
/// So many Secrets are named: a Node must not grow with what tenants do wrong.
const UNUSABLE_MAX: usize = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    pub ports: Vec<Socket>,
    /// Secrets, `NAMESPACE/NAME`.
    pub unusable: Vec<String>,
}

impl Report {
    /// For a message whose clauses have `; ` between them.
    pub fn clauses(&self) -> impl Iterator<Item = String> {
        let ports: Vec<_> = self.ports.iter().map(Socket::to_string).collect();
        let lists = [(PORTS, ports), (UNUSABLE, self.unusable.iter().take(UNUSABLE_MAX).cloned().collect())];
        lists
            .into_iter()
            .filter(|(_, list)| !list.is_empty())
            .map(|(words, list)| format!("{words}{}", list.join(", ")))
    }

    pub fn read(message: &str) -> Report {
        let list = |words: &'static str| {
            message.split("; ").filter_map(move |clause| clause.strip_prefix(words)).flat_map(|list| list.split(", "))
        };
        let ports = list(PORTS).filter_map(|port| port.parse().ok()).collect();
        Report { ports, unusable: list(UNUSABLE).map(str::to_owned).collect() }
    }
}
