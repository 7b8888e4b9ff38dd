//! The paths of the registry's requests. No repository name may climb out of its namespace.

#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_registry::Route;

fuzz_target!(|path: &str| {
    let Ok(route) = Route::read(path) else { return };
    if let Some((_, repository)) = route.right(&http::Method::PUT) {
        assert!(repository.family.split('/').all(|part| !matches!(part, "" | "." | "..")));
    }
    if let Route::Manifest(repository, reference) = route {
        std::hint::black_box(repository.name(&reference));
    }
});
