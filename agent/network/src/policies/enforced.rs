//! The table of policies in the kernel: what is to hold, and what the kernel is known to hold.
//!
//! An agent that has just begun knows neither. Until it is told, the rules that an earlier one left go on.

use std::net::IpAddr;

use anyhow::Result;
use skiff_netlink::nft::{Batch, Family, Nft};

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
}

impl Enforced {
    pub fn open(family: Family) -> Result<Enforced> {
        let mut nft = Nft::open_if_there()?;
        let is_there = nft.as_mut().map_or(Ok(false), |nft| nft.has_table(family, TABLE))?;
        Ok(Enforced { family, nft, policies: None, in_kernel: (!is_there).then(Program::default) })
    }

    /// This is to hold from the next [`Enforced::reach`] on.
    pub fn set(&mut self, policies: Policies) {
        self.policies = Some(policies);
    }

    /// Whether it is known what isolates a pod.
    pub fn knows(&self, uid: &str) -> bool {
        self.policies.as_ref().is_some_and(|policies| policies.pod(uid).is_some())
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
        let wanted = Program::new(policies, pods);
        if let Some(now) = self.in_kernel.take() {
            let mut batch = Batch::new(self.family, TABLE);
            change(&mut batch, &now, &wanted);
            match nft.commit("change the rules of network policies", batch) {
                Ok(()) => {
                    self.in_kernel = Some(wanted);
                    return Ok(());
                }
                Err(error) => tracing::warn!(%error, "the table {TABLE} is not as it was left; it is made again"),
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

    /// Takes the table away.
    pub fn drop_table(&mut self) -> Result<()> {
        (self.policies, self.in_kernel) = (None, None);
        Ok(self.nft.iter_mut().try_for_each(|nft| nft.drop_table(self.family, TABLE))?)
    }
}
