//! Keeps comparisons of empty strings out of glibc's `memcmp`. `build.rs` tells the linker to route calls through here.
//!
//! An empty `String` points to an unmapped address. On CPUs with AVX-512, glibc reads short inputs with a masked load,
//! which at such an address takes about 110 ns instead of 2. The core API group and the namespace of cluster-scoped
//! objects are empty strings, so a server compares them constantly.

// In assembly, because link-time optimization does not see the linker's references to these symbols.
std::arch::global_asm!(
    ".globl __wrap_memcmp, __wrap_bcmp",
    ".type __wrap_memcmp, @function",
    ".type __wrap_bcmp, @function",
    "__wrap_memcmp:",
    "__wrap_bcmp:",
    "test rdx, rdx",
    "jnz __real_memcmp@PLT",
    "xor eax, eax",
    "ret",
);
