//! Groups that other servers answer, as if they were this server's own.
//!
//! ```text
//!   APIServices in the store ─► table: who answers for what                                (every server)
//!   a request                ─► pass ─► ask: a connection to that server, with the name of who asks
//!   discovery, OpenAPI       ─► survey: what the others say of themselves                  (every server)
//!   keep: the APIServices of what this cluster answers itself                              (where the store is led)
//!     judge: whether the others answer
//!   figures: what others measure, for autoscalers                                         (where the store is led)
//!   content: what they keep in a namespace that ends                                       (where the store is led)
//!   front_proxy: the authority by which the others know a server of this cluster
//! ```
//!
//! What an APIService means is decided in [`skiff_api::aggregation`].

mod aggregator;
mod ask;
mod content;
mod documents;
mod figures;
mod front_proxy;
mod judge;
mod keep;
mod pass;
mod survey;
mod table;

pub use aggregator::Aggregator;
pub use content::delete_content;
pub use documents::{Documents, Elsewhere};
pub use figures::ask_all;
pub use front_proxy::{FRONT_PROXY_KEY, FrontProxy, NAME as FRONT_PROXY};
pub use keep::{keep, register};
pub use pass::{pass, who};
pub use survey::{elsewhere, keep_documents};
pub use table::ApiServices;
