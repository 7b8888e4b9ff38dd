//! Names that are not the cluster's: who is asked for which, those first that answered last time, and none that asks us in turn.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::sync::Semaphore;

use crate::answer::UDP_BYTES_MAX;
use crate::cache::{Cache, Question};
use crate::service::fqdn;
use crate::upstream;

skiff_types::message_error! {
    /// A value of `--dns-upstream` that cannot be parsed.
    InvalidUpstream
}

/// For so long one that failed is asked last, and one that leads back here not at all.
const SHUNNED_FOR: Duration = Duration::from_secs(30);
/// At once; they are in no client's share.
const PREFETCHES_MAX: usize = 16;

/// A resolver, and the domain that it is asked for. Of several domains that hold a name, the longest decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Upstream {
    domain: Name,
    address: SocketAddr,
}

impl Upstream {
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether it is for every name for which no other is.
    pub fn is_general(&self) -> bool {
        self.domain.is_root()
    }
}

impl From<SocketAddr> for Upstream {
    fn from(address: SocketAddr) -> Upstream {
        Upstream { domain: Name::root(), address }
    }
}

/// `[DOMAIN=]ADDRESS[:PORT]`
impl std::str::FromStr for Upstream {
    type Err = InvalidUpstream;

    fn from_str(text: &str) -> Result<Upstream, InvalidUpstream> {
        let (domain, address) = text.split_once('=').unwrap_or((".", text));
        let address = address.parse().or(address.parse().map(|ip| SocketAddr::new(ip, 53))).ok();
        let found = fqdn(domain).zip(address).map(|(domain, address)| Upstream { domain, address });
        Ok(found.ok_or_else(|| {
            format!("{text:?} is no resolver: write 192.0.2.1, 192.0.2.1:5353 or corp.example=192.0.2.1")
        })?)
    }
}

impl std::fmt::Display for Upstream {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}={}", self.domain.to_ascii(), self.address)
    }
}

struct Trouble {
    since: Instant,
    /// None while it answers, if only that it knows nothing: that may be the fault of a name.
    why: Option<String>,
    /// A name that only this resolver was told: if we are asked for it, it asks us.
    bait: Name,
    leads_back: bool,
}

/// See the module.
pub(crate) struct Resolver {
    upstreams: Vec<Upstream>,
    cache: Mutex<Cache>,
    prefetches: Arc<Semaphore>,
    /// By the place in `upstreams`.
    troubles: Mutex<HashMap<usize, Trouble>>,
}

impl Resolver {
    pub fn new(upstreams: Vec<Upstream>) -> Arc<Resolver> {
        Arc::new(Resolver {
            upstreams,
            cache: Mutex::default(),
            prefetches: Semaphore::new(PREFETCHES_MAX).into(),
            troubles: Mutex::default(),
        })
    }

    pub fn upstreams(&self) -> &[Upstream] {
        &self.upstreams
    }

    /// What can be said without asking anybody.
    pub fn known(self: &Arc<Self>, question: &Question) -> Option<Message> {
        if let Some((at, trouble)) = self.troubles().iter_mut().find(|(_, trouble)| trouble.bait == question.name) {
            let (address, why) = (self.upstreams[*at].address, "it asks cluster DNS in turn, which is a loop");
            (trouble.leads_back, trouble.why) = (true, Some(why.into()));
            tracing::error!("the resolver {address} is left out: {why}; name another with --dns-upstream");
            return Some(Message::query());
        }
        let (answer, ends_soon) =
            self.cache.lock().unwrap_or_else(PoisonError::into_inner).get(question, Instant::now())?;
        if ends_soon && let Ok(turn) = self.prefetches.clone().try_acquire_owned() {
            let (resolver, question) = (self.clone(), question.clone());
            tokio::spawn(async move { drop((resolver.fetch(question).await, turn)) });
        }
        Some(answer)
    }

    /// Asks in turn until one knows.
    pub async fn fetch(&self, question: Question) -> Option<Message> {
        for at in self.order(&question.name) {
            match upstream::ask(self.upstreams[at].address, &message(&question)).await {
                Ok(answer)
                    if matches!(answer.metadata.response_code, ResponseCode::ServFail | ResponseCode::Refused) =>
                {
                    self.failed(at, None);
                }
                Ok(answer) => {
                    self.troubles().retain(|of, trouble| *of != at || trouble.leads_back);
                    self.cache.lock().unwrap_or_else(PoisonError::into_inner).put(question, &answer, Instant::now());
                    return Some(answer);
                }
                Err(error) => self.failed(at, Some(error.to_string())),
            }
        }
        None
    }

    /// Which resolvers failed when they were asked last, and how.
    pub fn complaints(&self) -> Vec<String> {
        self.troubles()
            .iter()
            .filter_map(|(at, trouble)| {
                Some(format!("the resolver {} fails: {}", self.upstreams[*at].address, trouble.why.as_ref()?))
            })
            .collect()
    }

    fn order(&self, name: &Name) -> Vec<usize> {
        let fit =
            |at: &usize| Some(&self.upstreams[*at].domain).filter(|domain| domain.zone_of(name)).map(Name::num_labels);
        let (all, troubles) = (0..self.upstreams.len(), self.troubles());
        let longest = all.clone().filter_map(|at| fit(&at)).max().unwrap_or(0);
        let is_asked =
            |at: &usize| fit(at) == Some(longest) && troubles.get(at).is_none_or(|trouble| !trouble.leads_back);
        let mut order: Vec<_> = all.filter(is_asked).collect();
        order.sort_by_key(|at| troubles.get(at).is_some_and(|trouble| trouble.why.is_some()));
        order
    }

    /// A loop shows as failures first; only then is it looked for, so that an idle node asks nothing.
    fn failed(&self, at: usize, why: Option<String>) {
        let Upstream { domain, address } = self.upstreams[at].clone();
        let Ok(bait) = domain.prepend_label(format!("loop-{:016x}", rand::random::<u64>())) else { return };
        let mut troubles = self.troubles();
        let trouble = troubles.entry(at).or_insert_with(|| {
            let question = message(&Question::plain(&bait, RecordType::TXT));
            tokio::spawn(async move { upstream::ask(address, &question).await });
            Trouble { since: Instant::now(), why: None, bait, leads_back: false }
        });
        trouble.why = trouble.why.take().or(why);
    }

    fn troubles(&self) -> MutexGuard<'_, HashMap<usize, Trouble>> {
        let mut troubles = self.troubles.lock().unwrap_or_else(PoisonError::into_inner);
        troubles.retain(|_, trouble| trouble.since.elapsed() < SHUNNED_FOR);
        troubles
    }
}

fn message(question: &Question) -> Message {
    let (mut message, mut edns) = (Message::query(), Edns::new());
    message.metadata.id = rand::random();
    message.metadata.recursion_desired = true;
    message.metadata.authentic_data = true;
    message.metadata.checking_disabled = question.unchecked;
    edns.set_max_payload(UDP_BYTES_MAX).set_dnssec_ok(question.signed);
    message.add_query(Query::query(question.name.clone(), question.kind)).set_edns(edns);
    message
}
