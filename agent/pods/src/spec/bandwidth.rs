//! Pod bandwidth annotations. Source: Kubernetes documentation, "Well-Known Labels, Annotations and Taints".

use k8s_openapi::api::core::v1::Pod;
use skiff_types::quantity::Quantity;

/// The ingress and egress limits in bits per second. The error names the invalid annotation.
pub fn of(pod: &Pod) -> Result<[Option<u64>; 2], String> {
    let read = |key: &str| {
        let Some(text) = pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(key)) else {
            return Ok(None);
        };
        match Quantity::parse(text).map(|amount| amount.value()) {
            Ok(bits @ 1000..=1_000_000_000_000_000) => Ok(Some(bits.unsigned_abs())),
            _ => Err(format!("the annotation {key} is {text:?}: use bits per second from 1k to 1P, such as 10M")),
        }
    };
    Ok([read("kubernetes.io/ingress-bandwidth")?, read("kubernetes.io/egress-bandwidth")?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_bits_per_second() {
        let check = |direction: &str, text: &str, expected: Option<[Option<u64>; 2]>| {
            let mut pod = Pod::default();
            pod.metadata.annotations = Some([(format!("kubernetes.io/{direction}-bandwidth"), text.to_owned())].into());
            assert_eq!(of(&pod).ok(), expected, "{text}");
        };

        check("ingress", "10M", Some([Some(10_000_000), None]));
        check("egress", "1Ki", Some([None, Some(1024)]));
        ["fast", "10m", "-1G", "2P"].into_iter().for_each(|text| check("egress", text, None));
    }
}
