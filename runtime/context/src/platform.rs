//! The platforms for which images can be built.

/// Architectures that an image index distinguishes without a variant.
const ARCHITECTURES: [&str; 6] = ["amd64", "arm64", "386", "ppc64le", "riscv64", "s390x"];

/// The architecture of a platform. `linux/arm64/v8` equals `linux/arm64`.
///
/// # Errors
/// Fails for a non-Linux platform, or for a variant that could be confused with other images of the same architecture.
pub fn architecture_of(platform: &str) -> std::result::Result<&'static str, String> {
    let native = skiff_oci::spec::architecture();
    let lower = platform.to_ascii_lowercase();
    let requested = match lower.strip_prefix("linux/").unwrap_or(&lower) {
        "local" | "linux" => native,
        "arm64/v8" | "aarch64" => "arm64",
        "amd64/v1" | "x86_64" | "x86-64" => "amd64",
        "i386" => "386",
        other => other,
    };

    let supported = ARCHITECTURES.into_iter().chain([native]).find(|architecture| *architecture == requested);
    supported.ok_or_else(|| {
        format!("the platform must be one of linux/{}; {platform} is not supported", ARCHITECTURES.join(", linux/"))
    })
}
