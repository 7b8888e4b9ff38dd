//! The arguments, output, signal handling and API helpers that several commands use. It imports no command.

pub mod backup_flags;
pub mod debug;
mod denial;
pub mod deploy;
pub mod discovery;
mod errors;
pub mod health;
pub mod images;
mod lines;
pub mod logs;
mod print;
pub mod relays;
pub mod replicated;
mod signals;
pub mod storage;
mod target;
pub mod terminal;
pub mod user_kubeconfig;
pub mod volumes;
pub mod whatif;

pub use denial::{Denial, rejecting_policy};
pub use errors::{exit_code, format_error, is_missing};
pub use lines::LineReader;
pub use print::{JsonArgs, print_bytes, print_data, print_text};
pub use signals::{hung_up, interrupted};
pub use target::{ClusterArgs, KubeconfigArgs, encode, flag, move_leading_flags, query};
pub use terminal::{RawMode, size as window};
