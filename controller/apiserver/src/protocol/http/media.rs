//! Content negotiation: parses `Accept` and `Content-Type` headers.

/// The media type of protobuf requests and responses.
pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// The media type of protobuf watches.
pub const PROTOBUF_WATCH: &str = "application/vnd.kubernetes.protobuf;stream=watch";

/// The representation of objects in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Shape {
    /// The object or list itself.
    #[default]
    Plain,
    /// `as=Table`: columns and rows for a terminal.
    Table { beta: bool },
    /// `as=PartialObjectMetadata` or its list: metadata only.
    Partial { list: bool, beta: bool },
    /// `as=APIGroupDiscoveryList` in v2 or v2beta1.
    Discovery { beta: bool },
}

/// The apiVersion of Table and PartialObjectMetadata.
pub fn meta_version(beta: bool) -> &'static str {
    if beta { "meta.k8s.io/v1beta1" } else { "meta.k8s.io/v1" }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Format {
    #[default]
    Json,
    Yaml,
    Protobuf,
}

/// The negotiated format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ResponseFormat {
    pub format: Format,
    pub shape: Shape,
    pub pretty: bool,
}

/// The supported media types, listed in 406 errors as upstream does.
pub const ACCEPTED: &[&str] = &["application/json", "application/yaml", PROTOBUF];

/// The supported media types for watches.
pub const WATCH_MEDIA_TYPES: &[&str] = &["application/json;stream=watch", PROTOBUF_WATCH];

/// Which shapes an endpoint offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shapes {
    Objects,
    Discovery,
    PlainOnly,
}

/// The formats that an endpoint supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offers {
    pub shapes: Shapes,
    /// Whether the plain shape is available in protobuf, which requires field numbers. As upstream, metadata always is
    /// and tables never are.
    pub protobuf: bool,
}

/// A media range: type, parameters, quality in thousandths.
struct Range<'a> {
    media: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
    quality: u32,
}

fn ranges(accept: &str) -> Vec<Range<'_>> {
    let mut ranges: Vec<Range<'_>> = accept
        .split(',')
        .map(|item| {
            let mut parts = item.split(';').map(str::trim);
            let media = parts.next().unwrap_or_default();
            let parameters: Vec<_> = parts
                .filter_map(|parameter| parameter.split_once('='))
                .map(|(key, value)| (key.trim(), value.trim()))
                .collect();
            let quality =
                parameters.iter().find(|(key, _)| *key == "q").and_then(|(_, value)| value.parse::<f32>().ok());
            Range { media, parameters, quality: (quality.unwrap_or(1.0) * 1000.0) as u32 }
        })
        .filter(|range| !range.media.is_empty())
        .collect();
    ranges.sort_by_key(|range| std::cmp::Reverse(range.quality));
    ranges
}

/// The client's most preferred supported format, or `None` (406).
pub fn negotiate(accept: &str, offers: Offers) -> Option<ResponseFormat> {
    if accept.trim().is_empty() {
        return Some(ResponseFormat::default());
    }
    ranges(accept).iter().find_map(|range| acceptable(range, offers))
}

fn acceptable(range: &Range<'_>, offers: Offers) -> Option<ResponseFormat> {
    let format = match range.media {
        "application/json" | "*/*" | "application/*" => Format::Json,
        "application/yaml" => Format::Yaml,
        PROTOBUF => Format::Protobuf,
        _ => return None,
    };

    let parameter = |name: &str| range.parameters.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
    if parameter("stream").is_some_and(|stream| stream != "watch") {
        return None;
    }
    let is_pretty = parameter("pretty").is_some_and(|value| value == "1" || value == "true");

    let shape = match (parameter("as"), parameter("g").unwrap_or(""), parameter("v").unwrap_or("")) {
        (None, ..) => Shape::Plain,
        (Some(shape), group, version) => match (shape, group, version, offers.shapes) {
            ("Table", "meta.k8s.io", "v1" | "v1beta1", Shapes::Objects) => Shape::Table { beta: version == "v1beta1" },
            ("PartialObjectMetadata", "meta.k8s.io", "v1" | "v1beta1", Shapes::Objects) => {
                Shape::Partial { list: false, beta: version == "v1beta1" }
            }
            ("PartialObjectMetadataList", "meta.k8s.io", "v1" | "v1beta1", Shapes::Objects) => {
                Shape::Partial { list: true, beta: version == "v1beta1" }
            }
            ("APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2", Shapes::Discovery) => {
                Shape::Discovery { beta: false }
            }
            ("APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2beta1", Shapes::Discovery) => {
                Shape::Discovery { beta: true }
            }
            _ => return None,
        },
    };

    let is_supported = match shape {
        _ if format != Format::Protobuf => true,
        Shape::Plain => offers.protobuf,
        Shape::Partial { .. } => true,
        Shape::Table { .. } | Shape::Discovery { .. } => false,
    };
    is_supported.then_some(ResponseFormat { format, shape, pretty: is_pretty })
}

/// The media type of a `Content-Type`, without its parameters.
pub fn essence(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_best_supported_format() {
        let check = |accept: &str, shapes: Shapes, protobuf: bool, expected: Option<(Format, Shape)>| {
            let found = negotiate(accept, Offers { shapes, protobuf });
            assert_eq!(found.map(|w| (w.format, w.shape)), expected, "{accept}");
        };

        use Format::*;
        let objects = Shapes::Objects;
        let plain = Some((Json, Shape::Plain));
        let binary = Some((Protobuf, Shape::Plain));

        check("", objects, true, plain);
        check("*/*", objects, true, plain);
        check("application/yaml", objects, true, Some((Yaml, Shape::Plain)));
        check("text/plain;q=0.9, application/json;q=0.1", objects, true, plain);

        let table = Some((Json, Shape::Table { beta: false }));
        check("application/json;as=Table;v=v1;g=meta.k8s.io,application/json", objects, true, table);
        check("application/json;as=Table;v=v9;g=meta.k8s.io,application/json", objects, true, plain);
        check("application/json;as=Table;v=v9;g=meta.k8s.io", objects, true, None);

        let v2 = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
        check(v2, Shapes::Discovery, true, Some((Json, Shape::Discovery { beta: false })));
        check(v2, objects, true, plain);

        // The header of typed clients, for kinds with and without protobuf support.
        let typed = "application/vnd.kubernetes.protobuf,application/json";
        check(typed, objects, true, binary);
        check(typed, objects, false, plain);
        check("application/vnd.kubernetes.protobuf, */*", objects, false, plain);
        check("application/vnd.kubernetes.protobuf", objects, false, None);
        check("application/vnd.kubernetes.protobuf;stream=watch", objects, true, binary);
        check("application/vnd.kubernetes.protobuf;type=watch", objects, true, binary);
        check("application/vnd.kubernetes.protobuf;stream=other,application/json", objects, true, plain);

        let metadata = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        check(metadata, objects, false, Some((Protobuf, Shape::Partial { list: true, beta: false })));
        check("application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1", objects, true, None);
    }
}
