//! Integration tests against a running API server, one file per topic. They share one binary to save compile and link
//! time.

mod accepted;
mod admission;
mod aggregation;
mod attacks;
mod audit;
mod authorizers;
mod certificates;
mod connections;
mod definitions;
mod deletion;
mod deployers;
mod external_authn;
mod fairness;
mod identities;
mod key_writers;
mod kinds;
mod lists;
mod namespace_size;
mod networking;
mod node_scope;
mod nodes;
mod numbers;
mod openssl;
mod plugins;
mod pod_guards;
mod policies;
mod protobuf;
mod relay;
mod scale;
mod service_ranges;
mod state_annotations;
mod stream_budget;
mod upstream;
mod validation;
mod webhooks;

#[path = "../support/backend.rs"]
mod backend;
#[path = "../support/boat.rs"]
mod boat;
#[path = "../support/client.rs"]
mod client;
#[path = "../support/extension.rs"]
mod extension;
#[path = "../support/mod.rs"]
mod support;
