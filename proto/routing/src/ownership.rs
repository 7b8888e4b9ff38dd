//! Hostname ownership: the rule by which Ingresses, Gateways and ACME decide which namespace may use a DNS hostname.
//!
//! Claims are processed oldest first. A claim is rejected if an older claim from another namespace covers the same
//! host, exactly or by wildcard, and does not share it. A claim dates from its object's creation or from the edit that
//! added it, so an old object cannot be edited to take a newer one's host.

use std::collections::BTreeMap;

/// `NAME=UNIX_SECONDS,...` for each claim that is younger than its object. Only the stored object has it.
pub const CLAIMED_AT: &str = "ingress.skiff.dev/claimed-at";
/// On an Ingress or a Gateway: the namespaces, separated by commas, that may use its hosts. `*` means all.
pub const SHARE_WITH: &str = "ingress.skiff.dev/share-hosts-with";

/// The time of each of an object's claims, in Unix seconds.
#[derive(Debug, Default)]
pub struct ClaimTimes<'a> {
    created: i64,
    added_at: BTreeMap<&'a str, i64>,
}

impl<'a> ClaimTimes<'a> {
    /// `annotation` is the value of [`CLAIMED_AT`]. It can only make a claim younger, so forging it gains nothing.
    pub fn new(created: i64, annotation: Option<&'a str>) -> ClaimTimes<'a> {
        let entry =
            |text: &'a str| text.rsplit_once('=').and_then(|(name, claimed_at)| Some((name, claimed_at.parse().ok()?)));
        ClaimTimes { created, added_at: annotation.unwrap_or_default().split(',').filter_map(entry).collect() }
    }

    pub fn since(&self, name: &str) -> i64 {
        self.added_at.get(name).map_or(self.created, |claimed_at| self.created.max(*claimed_at))
    }

    /// The value of [`CLAIMED_AT`] for these claims; None if none is younger than the object.
    pub fn annotation<'n>(&self, claims: impl IntoIterator<Item = (&'n str, i64)>) -> Option<String> {
        let newer_claims = claims.into_iter().filter(|(_, claimed_at)| *claimed_at > self.created);
        let entries: Vec<_> = newer_claims.map(|(name, claimed_at)| format!("{name}={claimed_at}")).collect();
        (!entries.is_empty()).then(|| entries.join(","))
    }
}

/// The name of a Gateway listener's claim in [`CLAIMED_AT`]. Ingresses and routes use the bare host.
pub fn listener_claim(host: &str, port: u64, protocol: &str) -> String {
    format!("{host}:{port}/{protocol}")
}

/// The wildcards that cover a host or a narrower wildcard, nearest first.
pub fn wildcards_over(host: &str) -> impl Iterator<Item = String> {
    let suffixes = host.match_indices('.').map(move |(offset, _)| format!("*{}", &host[offset..]));
    suffixes.filter(move |wildcard| wildcard != host)
}

/// One object's claim to one host.
#[derive(Debug, Clone, Copy)]
pub struct HostClaim<'a> {
    /// Empty means any host. That claim covers no named host.
    pub host: &'a str,
    pub namespace: &'a str,
    /// A Gateway's wildcard matches any number of labels, an Ingress's exactly one. A Gateway that is a
    /// guest gets neither certificates nor DNS records.
    pub is_gateway: bool,
    /// The value of [`SHARE_WITH`].
    pub share_with: &'a str,
}

struct Owner<'a> {
    namespace: &'a str,
    /// The namespace whose rules and certificates the host is served with: that of the wildcard, if it was shared.
    tenant: &'a str,
    is_gateway: bool,
    share_with: Vec<&'a str>,
}

impl Owner<'_> {
    fn shares_with(&self, namespace: &str) -> bool {
        let mut guests = self.share_with.iter().flat_map(|list| list.split(',')).map(str::trim);
        guests.any(|guest| guest == "*" || guest == namespace)
    }
}

/// The owners of hosts, built from claims in the order of their age.
#[derive(Default)]
pub struct Owners<'a>(BTreeMap<&'a str, Owner<'a>>);

impl<'a> Owners<'a> {
    /// Grants the next oldest claim and returns the host's tenant namespace, which is the claim's own unless the host
    /// is shared.
    ///
    /// # Errors
    /// Returns the namespace that owns the host.
    pub fn claim(&mut self, claim: HostClaim<'a>) -> Result<&'a str, &'a str> {
        let HostClaim { host, namespace, is_gateway, share_with } = claim;
        let is_guest = |owner: &Owner<'_>| !is_gateway && owner.shares_with(namespace);
        let tenant = match self.find(host) {
            None => namespace,
            Some(owner) if owner.namespace == namespace || is_guest(owner) => owner.tenant,
            Some(owner) => return Err(owner.namespace),
        };

        let owner = self.0.entry(host).or_insert(Owner { namespace, tenant, is_gateway, share_with: Vec::new() });
        if owner.namespace == namespace {
            owner.is_gateway |= is_gateway;
            owner.share_with.extend(Some(share_with).filter(|list| !list.is_empty()));
        }
        Ok(tenant)
    }

    /// The namespace that owns a host, by name or by a wildcard.
    pub fn owner(&self, host: &str) -> Option<&'a str> {
        self.find(host).map(|owner| owner.namespace)
    }

    /// The owner of a named host, unless it is one of `namespaces` or shares the host with one.
    pub fn rival(&self, host: &str, namespaces: &[&str]) -> Option<&'a str> {
        let owner = self.find(host).filter(|_| !host.is_empty())?;
        let is_admitted = namespaces.iter().any(|name| owner.namespace == *name || owner.shares_with(name));
        (!is_admitted).then_some(owner.namespace)
    }

    fn find(&self, host: &str) -> Option<&Owner<'a>> {
        self.0.get(host).or_else(|| {
            wildcards_over(host).enumerate().find_map(|(distance, wildcard)| {
                let is_one_label = distance == 0 && !host.starts_with('*');
                self.0.get(wildcard.as_str()).filter(|owner| owner.is_gateway || is_one_label)
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each claim is `NAMESPACE HOST [SHARED_WITH]`, oldest first; the namespace `g` has Gateways. Checks the last.
    fn check(claims: &[&str], expected: Result<&str, &str>) {
        let mut owners = Owners::default();
        let outcomes = claims.iter().map(|text| {
            let words: Vec<_> = text.split(' ').collect();
            let share_with = words.get(2).copied().unwrap_or_default();
            owners.claim(HostClaim { namespace: words[0], host: words[1], is_gateway: words[0] == "g", share_with })
        });

        assert_eq!(outcomes.collect::<Vec<_>>().pop(), Some(expected), "{claims:?}");
    }

    #[test]
    fn older_claim_owns_the_host_and_what_its_wildcard_matches() {
        check(&["a x.shop", "b x.shop"], Err("a"));
        check(&["a *.shop", "b x.shop"], Err("a"));
        check(&["a *.shop", "a x.shop"], Ok("a"));
        check(&["a *.shop", "b x.y.shop"], Ok("b"));
        check(&["a *.shop", "b *.y.shop"], Ok("b"));
        check(&["g *.shop", "b x.y.shop"], Err("g"));
        check(&["g *.shop", "b *.y.shop"], Err("g"));
        check(&["a x.shop", "b *.shop", "a x.shop"], Ok("a"));
        check(&["a x.shop", "b *.shop", "b x.shop"], Err("a"));
        check(&["a ", "b x.shop"], Ok("b"));
        check(&["a ", "b "], Err("a"));
    }

    #[test]
    fn only_the_owner_shares_a_host() {
        check(&["a *.shop c,b", "b x.shop"], Ok("a"));
        check(&["a x.shop *", "b x.shop"], Ok("a"));
        check(&["a *.shop c", "b x.shop"], Err("a"));
        check(&["a *.shop *", "b x.shop", "c x.shop"], Err("b"));
        check(&["a x.shop b", "b x.shop c", "c x.shop"], Err("a"));
        check(&["a x.shop", "b x.shop *", "c x.shop"], Err("a"));
        check(&["a *.shop *", "g x.shop"], Err("a"));
    }

    #[test]
    fn annotation_cannot_backdate_a_claim() {
        let times = ClaimTimes::new(10, Some("a=20,b=1,=30,junk"));
        assert_eq!(["a", "b", "", "c"].map(|name| times.since(name)), [20, 10, 30, 10]);
        assert_eq!(times.annotation([("a", 20), ("b", 10)]).as_deref(), Some("a=20"));
        assert_eq!(times.annotation([("b", 10)]), None);
    }
}
