//! The changes of a whole project that commands request.

pub mod down;
pub mod one_off;
pub mod refresh;
pub mod rollback;
pub mod up;
