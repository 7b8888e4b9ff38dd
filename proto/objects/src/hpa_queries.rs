//! Queries that an HPA sends to other API servers: custom and external metrics (`custom.metrics.k8s.io`,
//! `external.metrics.k8s.io`), and the scale of custom resources.

use crate::object::Resource;
use imbl::OrdMap;
use jiff::Timestamp;
use skiff_json::Value;
use skiff_types::quantity::Quantity;

skiff_types::message_error! {
    /// A response of a metrics API that has no usable value.
    InvalidMetrics
}

/// A metric name and a label selector for its series. An empty selector matches all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetricSeries {
    pub name: String,
    pub selector: String,
}

/// A reference to an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    pub api_version: String,
    pub kind: String,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueryTarget {
    /// A metric of each pod that matches a label selector.
    Pods { selector: String, series: MetricSeries },
    /// A metric of one object.
    Object { of: Reference, series: MetricSeries },
    /// An external metric.
    External { series: MetricSeries },
    /// An object's replica count and pod selector.
    Scale { of: Reference },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HpaQuery {
    pub namespace: String,
    pub target: QueryTarget,
}

#[derive(Clone, Debug, PartialEq)]
pub enum QueryResponse {
    Metrics(Vec<MetricValue>),
    /// `selector` is a label selector in query form. `resource` is the object's API resource.
    Scale {
        replicas: i32,
        selector: String,
        resource: Resource,
    },
}

/// One object's metric value, in thousandths.
#[derive(Clone, Debug, PartialEq)]
pub struct MetricValue {
    /// The object's name, or empty for an external metric.
    pub name: String,
    pub milli: i64,
}

/// The result of a query.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryResult {
    /// When the query was sent.
    pub at: Timestamp,
    /// The response, or the error.
    pub response: Result<QueryResponse, String>,
}

/// The latest results. Clones share unchanged data.
pub type QueryResults = OrdMap<HpaQuery, QueryResult>;

impl QueryResponse {
    /// Parses a MetricValueList or ExternalMetricValueList of any version.
    ///
    /// # Errors
    /// It has no items, or a value is not a quantity.
    pub fn from_metrics(list: &Value) -> Result<QueryResponse, InvalidMetrics> {
        let items = list["items"].as_array().ok_or("the response is not a list")?;
        let metric_value = |item: &Value| {
            let value =
                Quantity::from_value(&item["value"]).ok_or_else(|| format!("{} is not a quantity", item["value"]))?;
            let name = item["describedObject"]["name"].as_str().unwrap_or_default().to_owned();
            Ok(MetricValue { name, milli: value.milli_value() })
        };
        Ok(items.iter().map(metric_value).collect::<Result<_, String>>().map(QueryResponse::Metrics)?)
    }

    /// Reads the Scale of an object of this resource.
    pub fn scale(resource: Resource, scale: &Value) -> QueryResponse {
        let replicas = scale["spec"]["replicas"].as_i64().and_then(|count| i32::try_from(count).ok());
        let selector = scale["status"]["selector"].as_str().unwrap_or_default().to_owned();
        QueryResponse::Scale { replicas: replicas.unwrap_or_default(), selector, resource }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_json::json;

    #[test]
    fn parses_custom_and_external_metric_lists() {
        let check = |list: Value, expected: Result<&[(&str, i64)], &str>| {
            let found = QueryResponse::from_metrics(&list);
            let expected = expected.map(|values| {
                QueryResponse::Metrics(
                    values.iter().map(|(name, milli)| MetricValue { name: (*name).into(), milli: *milli }).collect(),
                )
            });
            assert_eq!(found, expected.map_err(InvalidMetrics::from), "{list}");
        };

        let pods = json!([{"describedObject": {"kind": "Pod", "name": "a"}, "value": "1500m"}, {"describedObject": {"name": "b"}, "value": "2"}]);
        check(json!({"items": pods}), Ok(&[("a", 1500), ("b", 2000)]));
        check(json!({"items": [{"metricName": "queue", "value": "7k"}]}), Ok(&[("", 7_000_000)]));
        check(json!({"items": []}), Ok(&[]));
        check(json!({"kind": "Status"}), Err("the response is not a list"));
        check(json!({"items": [{"value": "many"}]}), Err("\"many\" is not a quantity"));
    }
}
