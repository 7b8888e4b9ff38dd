//! The memory that one request holds of its user's share.

use super::cost;
use super::ledger::{MemoryBudget, Owner, Reservation, Share};
use http::{Extensions, Version};
use parking_lot::Mutex;
use skiff_api::status::Status;
use std::sync::Arc;

/// A buffer that grows is reserved in whole steps. The stream's own cost covers the rest.
const GROWTH_STEP_BYTES: usize = 64 << 10;

/// A request's access to the memory budget. Clones share what it holds, and the response or the upgraded connection
/// has the last of them. All its errors are 429.
#[derive(Clone)]
pub struct Account {
    pub(super) share: Arc<Share>,
    transport_bytes: usize,
    held: Arc<Mutex<Held>>,
}

#[derive(Default)]
struct Held {
    reservations: Vec<Reservation>,
    message_bytes: usize,
}

impl Account {
    pub(crate) fn new(budget: &MemoryBudget, owner: Owner, version: Version) -> Account {
        let transport_bytes = if version == Version::HTTP_2 { cost::HTTP2_STREAM } else { cost::HTTP1_STREAM };
        Account { share: budget.share(owner), transport_bytes, held: Arc::default() }
    }

    /// The account of a request.
    ///
    /// # Errors
    /// The request has not passed authorization.
    pub fn of(extensions: &Extensions) -> Result<Account, Status> {
        extensions.get().cloned().ok_or_else(|| Status::internal_error("the request has no memory account"))
    }

    pub(crate) fn owner(&self) -> &str {
        &self.share.owner.name
    }

    /// Reserves a stream's buffers until it ends. The first call also reserves those of HTTP and TLS.
    ///
    /// # Errors
    /// The user's share stays full for the configured time.
    pub async fn hold(&self, bytes: usize) -> Result<(), Status> {
        let transport_bytes = if self.is_holding() { 0 } else { self.transport_bytes };
        let reservation = self.share.reserve(bytes.saturating_add(transport_bytes)).await?;
        self.held.lock().reservations.push(reservation);
        Ok(())
    }

    pub(super) fn is_holding(&self) -> bool {
        !self.held.lock().reservations.is_empty()
    }

    /// Covers the buffers for a WebSocket message, which keep the size of the largest. Does not wait.
    pub(crate) fn hold_message(&self, bytes: usize) -> Result<(), Status> {
        let bytes = bytes - bytes % GROWTH_STEP_BYTES;
        let mut held = self.held.lock();
        if bytes > held.message_bytes {
            let reservation = self.share.try_reserve(bytes - held.message_bytes)?;
            held.reservations.push(reservation);
            held.message_bytes = bytes;
        }
        Ok(())
    }

    /// Waits for memory that the request needs only for a while.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Reservation, Status> {
        self.share.reserve(bytes).await
    }

    /// Reserves memory that is in use already, and that waiting would keep in use.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Result<Reservation, Status> {
        self.share.try_reserve(bytes)
    }

    /// Waits while the user has too many unread responses.
    pub(crate) async fn wait_for_readers(&self) {
        self.share.clone().wait_for_readers().await;
    }
}
