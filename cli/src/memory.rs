//! Where memory comes from.
//!
//! Objects are trees of small pieces, made by one thread and dropped by another. The C library's allocator takes a third of a busy server's time for that, and
//! what it frees in large it keeps; this one gives back what is free by itself. What was measured: `docs/decisions/0024-an-allocator-of-its-own.md`.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
