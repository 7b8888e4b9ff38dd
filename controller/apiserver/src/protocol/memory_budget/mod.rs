//! Memory budget for request bodies, large responses and streams.
//!
//! Without it, a few slow clients could hold unlimited memory. Upstream limits the number of requests, weighted by
//! estimated work; Skiff counts the bytes.
//!
//! ```text
//!   rule       how much of the free memory one user may take
//!   ledger     what each user holds, and the requests that wait
//!   account    what one request holds
//!   response   counts a response until the client has read it
//!   socket     counts an upgraded connection until it closes
//!   bodies     the separate budget for request bodies
//! ```
//!
//! Every authorized request has an [`Account`], and every response passes [`meter`]. A stream reserves its fixed
//! buffers when it opens: the [`cost`] that its handler declares, or else a default. Its chunks count on top of that,
//! by their real size. A new route is therefore covered without code of its own.

mod account;
mod bodies;
pub mod cost;
mod ledger;
mod response;
mod rule;
mod socket;
#[cfg(test)]
mod tests;

pub use account::Account;
pub use bodies::{BODY_BYTES_MAX, BodyBudget, BodyReservation, PARSED_SIZE_FACTOR};
pub use ledger::{MemoryBudget, Owner, Reservation};
pub use response::{SMALL_BYTES, chunks, meter, reserved};
pub use rule::Class;
pub use socket::{Connection, MeteredSocket};
