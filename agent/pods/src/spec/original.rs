//! The image that a spare or a fenced pod's replacement takes over from its original ([`skiff_failover::original`]).

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};
use skiff_failover::original;
use skiff_runtime::image::{Digest, ImageName, architecture};

/// How long a pod waits for a digest that cannot be pulled. A registry may have deleted it, and then the workload
/// would stay down.
const PULL_PATIENCE: SignedDuration = SignedDuration::from_secs(30);

fn annotation<'p>(pod: &'p Pod, key: &str) -> Option<&'p str> {
    pod.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// `REPOSITORY@DIGEST`. It has no tag, which the node would otherwise give to the old image.
pub fn image(pod: &Pod, container: &Container) -> Option<String> {
    let image = container.image.as_deref()?;
    let digest = original::digest(annotation(pod, original::IMAGES)?, &container.name, image)?;
    let name = ImageName::parse(image).ok()?;

    Some(ImageName { tag: None, digest: Some(Digest::parse(digest).ok()?), ..name }.to_string())
}

/// Whether a container that cannot get its original's image starts with the one under the tag.
pub fn may_use_tag(pod: &Pod, container: &Container, now: Timestamp) -> bool {
    let created = pod.metadata.creation_timestamp.as_ref();

    container.image_pull_policy.as_deref() == Some("Never")
        || annotation(pod, original::ARCHITECTURE).is_some_and(|original| original != architecture())
        || created.is_none_or(|created| now.duration_since(created.0).abs() >= PULL_PATIENCE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn the_tag_is_used_only_if_waiting_for_the_digest_cannot_help() {
        let digest = format!("sha256:{}", "a".repeat(64));

        for (policy, original_architecture, age, expected) in [
            ("Always", architecture(), 29, false),
            ("IfNotPresent", architecture(), 30, true),
            ("IfNotPresent", "other", 0, true),
            ("Never", architecture(), 0, true),
        ] {
            let annotations =
                json!({original::IMAGES: format!("c=web:1@{digest}"), original::ARCHITECTURE: original_architecture});
            let metadata = json!({"annotations": annotations, "creationTimestamp": "1970-01-01T00:00:00Z"});
            let pod = skiff_json::from_value(json!({"metadata": metadata})).unwrap();
            let container = json!({"name": "c", "image": "web:1", "imagePullPolicy": policy});
            let container = skiff_json::from_value(container).unwrap();

            assert_eq!(image(&pod, &container), Some(format!("docker.io/library/web@{digest}")));
            assert_eq!(may_use_tag(&pod, &container, Timestamp::from_second(age).unwrap()), expected, "{policy} {age}");
        }
    }
}
