//! The table of policies in the kernel: what is to hold, and what the kernel is known to hold.
//!
//! An agent that has just begun knows neither. Until it is told, the rules that an earlier one left go on.

use std::net::IpAddr;

use anyhow::Result;
use skiff_netlink::nft::{Batch, Family, Nft, Table};

use crate::pods::PROBE_UID;
use crate::policies::program::{Program, change};
use crate::policies::state::Policies;
use crate::policies::table::TABLE;

/// See the module.
#[derive(Debug)]
pub struct Enforced {
    family: Family,
    /// None: the kernel has none.
    nft: Option<Nft>,
    /// None: nobody has said yet.
    policies: Option<Policies>,
    /// None: an earlier process wrote it, or a change failed.
    in_kernel: Option<Program>,
    /// A snapshot of the table that an earlier process left, until the policies are known.
    inherited: Option<Batch>,
}

impl Enforced {
    pub fn open(family: Family) -> Result<Enforced> {
        let mut nft = Nft::open_if_there()?;
        let inherited = nft.as_mut().map_or(Ok(None), |nft| nft.snapshot(&Table::new(family, TABLE)))?;
        Ok(Enforced { family, nft, policies: None, in_kernel: inherited.is_none().then(Program::default), inherited })
    }

    /// This is to hold from the next [`Enforced::reach`] on.
    pub fn set(&mut self, policies: Policies) {
        (self.policies, self.inherited) = (Some(policies), None);
    }

    /// Whether it is known what isolates a pod.
    pub fn knows(&self, uid: &str) -> bool {
        uid.starts_with(PROBE_UID) || self.policies.as_ref().is_some_and(|policies| policies.pod(uid).is_some())
    }

    /// Whether a pod is isolated, and this kernel cannot hold it to that.
    pub fn cannot_hold(&self, uid: &str) -> bool {
        let isolation = self.policies.as_ref().filter(|_| self.nft.is_none()).and_then(|policies| policies.pod(uid));
        isolation.is_some_and(|isolation| isolation.ingress.is_some() || isolation.egress.is_some())
    }

    /// Makes the kernel hold what is to hold for these pods, given by uid and address.
    ///
    /// # Errors
    /// The kernel refuses: then everything is as it was.
    pub fn reach<'a>(&mut self, pods: impl IntoIterator<Item = (&'a str, IpAddr)>) -> Result<()> {
        let (Some(policies), Some(nft)) = (&self.policies, &mut self.nft) else { return Ok(()) };
        let wanted = Program::new(policies, pods.into_iter().filter(|(uid, _)| !uid.starts_with(PROBE_UID)));
        if let Some(now) = self.in_kernel.take() {
            let mut batch = Batch::new(self.family, TABLE);
            change(&mut batch, &now, &wanted);
            match nft.commit("change the rules of network policies", batch) {
                Ok(()) => {
                    self.in_kernel = Some(wanted);
                    return Ok(());
                }
                Err(error) => tracing::warn!("rebuilding the nftables table {TABLE} after a rejected change: {error}"),
            }
        }
        // In one transaction: the old rules hold until the new ones do.
        let mut batch = Batch::new(self.family, TABLE);
        batch.add_table();
        batch.delete_table();
        change(&mut batch, &Program::default(), &wanted);
        nft.commit("make the rules of network policies", batch)?;
        self.in_kernel = Some(wanted);
        Ok(())
    }

    /// Replaces the table, which another program has changed.
    pub fn restore<'a>(&mut self, pods: impl IntoIterator<Item = (&'a str, IpAddr)>) -> Result<()> {
        self.in_kernel = None;
        match (&self.inherited, &mut self.nft) {
            (Some(snapshot), Some(nft)) => Ok(nft.commit("restore the rules of network policies", snapshot.clone())?),
            _ => self.reach(pods),
        }
    }

    /// Takes the table away.
    pub fn drop_table(&mut self) -> Result<()> {
        (self.policies, self.in_kernel, self.inherited) = (None, None, None);
        Ok(self.nft.iter_mut().try_for_each(|nft| nft.drop_table(self.family, TABLE))?)
    }
}
