//! Renders metric values that are read at scrape time in the Prometheus text format, with `prometheus-client`.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

/// The label names and values of one series.
pub type Labels = Vec<(&'static str, String)>;

pub fn labels(pairs: &[(&'static str, &str)]) -> Labels {
    pairs.iter().map(|(name, value)| (*name, (*value).to_owned())).collect()
}

/// The observations of one histogram series.
#[derive(Debug)]
pub struct Buckets {
    pub sum: f64,
    /// Upper bounds with their counts, which are not cumulative. The last bound is `f64::INFINITY`.
    pub counts: Vec<(f64, u64)>,
}

/// Renders a counter if `name` ends in `_total`, and a gauge otherwise.
pub fn family(name: &str, help: &str, series: impl IntoIterator<Item = (Labels, f64)>) -> String {
    let series = Series::Numbers(series.into_iter().collect());
    match name.strip_suffix("_total") {
        Some(name) => render_one(name, help, MetricType::Counter, series),
        None => render_one(name, help, MetricType::Gauge, series),
    }
}

/// Renders a [`family`] with one series that has no labels.
pub fn single(name: &str, help: &str, value: f64) -> String {
    family(name, help, [(Labels::new(), value)])
}

pub fn histogram(name: &str, help: &str, series: impl IntoIterator<Item = (Labels, Buckets)>) -> String {
    render_one(name, help, MetricType::Histogram, Series::Histograms(series.into_iter().collect()))
}

pub fn render(registry: &Registry) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = prometheus_text::encode(&mut text, registry);
    text.lines().map(|line| with_plain_numbers(line) + "\n").collect()
}

/// The library writes `1.0` and `1e-06` for 1 and 0.000001. Scripts compare values as integers, and another spelling of
/// a bucket's `le` label would be another series.
fn with_plain_numbers(line: &str) -> String {
    let normalize = |text: &str| {
        text.parse().ok().filter(|number: &f64| number.is_finite()).map_or(text.into(), |number| number.to_string())
    };
    let Some((series, value)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#')) else { return line.into() };
    match series.strip_suffix("\"}").and_then(|series| series.rsplit_once("le=\"")) {
        Some((start, bound)) if start.contains("_bucket{") => format!("{start}le=\"{}\"}} {value}", normalize(bound)),
        _ => format!("{series} {}", normalize(value)),
    }
}

fn render_one(name: &str, help: &str, kind: MetricType, series: Series) -> String {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Snapshot { name: name.into(), help: help.into(), kind, series }));
    render(&registry)
}

#[derive(Debug)]
struct Snapshot {
    name: String,
    help: String,
    kind: MetricType,
    series: Series,
}

#[derive(Debug)]
enum Series {
    Numbers(Vec<(Labels, f64)>),
    Histograms(Vec<(Labels, Buckets)>),
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder) -> std::fmt::Result {
        let mut encoder = encoder.encode_descriptor(&self.name, &self.help, None, self.kind)?;
        match &self.series {
            Series::Numbers(series) => series.iter().try_for_each(|(labels, value)| {
                let mut encoder = encoder.encode_family(labels)?;
                match self.kind {
                    MetricType::Counter => encoder.encode_counter::<NoLabelSet, _, f64>(value, None),
                    _ => encoder.encode_gauge(value),
                }
            }),
            Series::Histograms(series) => series.iter().try_for_each(|(labels, Buckets { sum, counts })| {
                let total = counts.iter().map(|(_, count)| count).sum();
                encoder.encode_family(labels)?.encode_histogram::<NoLabelSet>(*sum, total, counts, None)
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts match these lines, so whole numbers have no fraction and an empty label set has no braces.
    #[test]
    fn renders_the_text_format() {
        assert_eq!(
            single("a_total", "A", 12_345_678_901.0),
            "# HELP a_total A\n# TYPE a_total counter\na_total 12345678901\n"
        );
        assert!(family("b", "B", [(labels(&[("x", "\"\\\n")]), 0.5)]).ends_with("gauge\nb{x=\"\\\"\\\\\\n\"} 0.5\n"));

        let text = histogram(
            "c",
            "C",
            [(labels(&[("x", "y")]), Buckets { sum: 3.0, counts: vec![(1e-6, 0), (1.0, 2), (f64::INFINITY, 1)] })],
        );

        assert_eq!(text.matches("c_bucket").count(), 3, "{text}");
        assert!(text.contains("le=\"0.000001\"} 0\n"), "{text}");
        for line in ["c_bucket{x=\"y\",le=\"1\"} 2", "c_bucket{x=\"y\",le=\"+Inf\"} 3", "c_count{x=\"y\"} 3"] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }
}
