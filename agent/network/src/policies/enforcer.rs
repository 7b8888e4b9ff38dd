//! Reconciles the kernel's NetworkPolicy table with the desired policies.
//!
//! After an agent restart, the previous process's rules stay active until the policies are known.

use crate::pods::PROBE_UID;
use crate::policies::program::{Program, change};
use crate::policies::state::Policies;
use crate::policies::table::TABLE;
use anyhow::Result;
use skiff_netlink::nft::{Batch, Family, Nft, Table};
use std::net::IpAddr;

/// The desired policies and the last known kernel state, for one IP family.
#[derive(Debug)]
pub struct PolicyEnforcer {
    family: Family,
    /// `None` if the kernel has no nftables.
    nft: Option<Nft>,
    /// `None` until the policies are first set.
    policies: Option<Policies>,
    /// `None` if an earlier process wrote the table, or a change failed.
    in_kernel: Option<Program>,
    /// A snapshot of the table that an earlier process left, until the policies are known.
    inherited: Option<Batch>,
}

impl PolicyEnforcer {
    pub fn open(family: Family) -> Result<PolicyEnforcer> {
        let mut nft = Nft::open_if_supported()?;
        let inherited = nft.as_mut().map_or(Ok(None), |nft| nft.snapshot(&Table::new(family, TABLE)))?;
        Ok(PolicyEnforcer {
            family,
            nft,
            policies: None,
            in_kernel: inherited.is_none().then(Program::default),
            inherited,
        })
    }

    /// Sets the policies for the next [`PolicyEnforcer::apply`].
    pub fn set(&mut self, policies: Policies) {
        self.policies = Some(policies);
        self.inherited = None;
    }

    /// Whether the pod's isolation is known.
    pub fn knows(&self, uid: &str) -> bool {
        uid.starts_with(PROBE_UID) || self.policies.as_ref().is_some_and(|policies| policies.pod(uid).is_some())
    }

    /// Whether the pod is isolated but the kernel cannot enforce it.
    pub fn cannot_enforce(&self, uid: &str) -> bool {
        let isolation = self.policies.as_ref().filter(|_| self.nft.is_none()).and_then(|policies| policies.pod(uid));
        isolation.is_some_and(|isolation| isolation.ingress.is_some() || isolation.egress.is_some())
    }

    /// Applies the policies for these pods, given by UID and address.
    ///
    /// # Errors
    /// The kernel rejects the change, and the table is left unchanged.
    pub fn apply<'a>(&mut self, pods: impl IntoIterator<Item = (&'a str, IpAddr)>) -> Result<()> {
        let (Some(policies), Some(nft)) = (&self.policies, &mut self.nft) else { return Ok(()) };
        let desired = Program::new(policies, pods.into_iter().filter(|(uid, _)| !uid.starts_with(PROBE_UID)));
        if let Some(current) = self.in_kernel.take() {
            let mut batch = Batch::new(self.family, TABLE);
            change(&mut batch, &current, &desired);
            match nft.commit("change the rules of network policies", batch) {
                Ok(()) => {
                    self.in_kernel = Some(desired);
                    return Ok(());
                }
                Err(error) => tracing::warn!("rebuilding the nftables table {TABLE} after a rejected change: {error}"),
            }
        }

        // One transaction, so the old rules apply until the new ones do.
        let mut batch = Batch::new(self.family, TABLE);
        batch.add_table();
        batch.delete_table();
        change(&mut batch, &Program::default(), &desired);
        nft.commit("create the rules of network policies", batch)?;
        self.in_kernel = Some(desired);
        Ok(())
    }

    /// Replaces the table, which another program has changed.
    pub fn restore<'a>(&mut self, pods: impl IntoIterator<Item = (&'a str, IpAddr)>) -> Result<()> {
        self.in_kernel = None;
        match (&self.inherited, &mut self.nft) {
            (Some(snapshot), Some(nft)) => Ok(nft.commit("restore the rules of network policies", snapshot.clone())?),
            _ => self.apply(pods),
        }
    }

    /// Deletes the table.
    pub fn drop_table(&mut self) -> Result<()> {
        self.policies = None;
        self.in_kernel = None;
        self.inherited = None;
        Ok(self.nft.iter_mut().try_for_each(|nft| nft.drop_table(self.family, TABLE))?)
    }
}
