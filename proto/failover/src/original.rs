//! The annotations that make a spare, or the replacement of a fenced pod, run the images that its original ran.
//!
//! The pod's spec keeps the template's image names, so admission policies and operators see what they expect.

/// `CONTAINER=IMAGE@DIGEST` pairs, where `IMAGE` is the text in the original's spec.
pub const IMAGES: &str = "skiff.dev/original-images";
/// The architecture of the original's node. A digest may be that of one platform.
pub const ARCHITECTURE: &str = "skiff.dev/original-architecture";
/// The UID of the fenced pod that a pod replaces.
pub const REPLACES: &str = "skiff.dev/replaces";

/// The digest that a container has in the value of [`IMAGES`], unless its spec now names another image or a digest.
pub fn digest<'a>(images: &'a str, container: &str, image: &str) -> Option<&'a str> {
    if image.contains('@') {
        return None;
    }
    skiff_types::meta::value_of(images, container)?.strip_prefix(image)?.strip_prefix('@')
}

/// A container's pair for [`IMAGES`], from its status. One that has not started passes on its `inherited` pair.
pub fn pair(container: &str, image: &str, image_id: &str, inherited: &str) -> Option<String> {
    let reported = image_id.split_once('@').map(|(_, digest)| digest);
    let digest = reported.or_else(|| digest(inherited, container, image))?;

    (!image.contains('@')).then(|| format!("{container}={image}@{digest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_in_the_spec_is_never_replaced() {
        assert_eq!(digest("c=web@sha256:a@sha256:b", "c", "web@sha256:a"), None);
    }

    #[test]
    fn a_container_passes_on_the_digest_that_it_ran_or_was_to_run() {
        for (image, image_id, inherited, expected) in [
            ("web:1", "docker.io/library/web@sha256:a", "", Some("c=web:1@sha256:a")),
            ("web:1", "docker.io/library/web@sha256:a", "c=web:1@sha256:b", Some("c=web:1@sha256:a")),
            ("web:1", "", "init=web:1@sha256:a,c=web:1@sha256:b", Some("c=web:1@sha256:b")),
            ("web:1", "", "c=web:10@sha256:b", None),
            ("web:1", "sha256:a", "", None),
            ("web@sha256:a", "docker.io/library/web@sha256:a", "", None),
        ] {
            assert_eq!(pair("c", image, image_id, inherited).as_deref(), expected, "{image} {image_id} {inherited}");
        }
    }
}
