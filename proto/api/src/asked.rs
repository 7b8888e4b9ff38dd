//! What an autoscaler must ask others for: figures that other servers have (`custom.metrics.k8s.io`, `external.metrics.k8s.io`), and how large an object of a kind
//! is that somebody defined.

use crate::object::Resource;
use crate::quantity::Quantity;
use imbl::OrdMap;
use jiff::Timestamp;
use serde_json::Value;

skiff_types::message_error! {
    /// A response of a metrics API that has no usable value.
    InvalidMetrics
}

/// A metric, and which of its series count: a label selector, empty for all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    pub name: String,
    pub selector: String,
}

/// An object, as others refer to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    pub api_version: String,
    pub kind: String,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum About {
    /// What is measured of each pod that a label selector means.
    Pods { selector: String, series: Series },
    /// What is measured of one object.
    Object { of: Reference, series: Series },
    /// What is measured outside of the cluster.
    External { series: Series },
    /// How many replicas an object has, and which pods are its.
    Scale { of: Reference },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    pub namespace: String,
    pub about: About,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Figures(Vec<Figure>),
    /// `selector` is a label selector in the form of a query; `resource` is where the object stands.
    Scale {
        replicas: i32,
        selector: String,
        resource: Resource,
    },
}

/// What is measured of one object, in thousandths.
#[derive(Clone, Debug, PartialEq)]
pub struct Figure {
    /// The object's; empty for what is no object of the cluster.
    pub name: String,
    pub milli: i64,
}

/// What came of a question.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    /// When it was asked.
    pub at: Timestamp,
    /// An error is why there is no answer.
    pub answer: Result<Answer, String>,
}

/// The newest answers. A copy shares what did not change.
pub type Answers = OrdMap<Question, Outcome>;

impl Answer {
    /// Reads a MetricValueList or an ExternalMetricValueList, of any version.
    ///
    /// # Errors
    /// It has no items, or a value is no quantity.
    pub fn figures(list: &Value) -> Result<Answer, InvalidMetrics> {
        let items = list["items"].as_array().ok_or("the answer is no list")?;
        let figure = |item: &Value| {
            let value =
                Quantity::from_value(&item["value"]).ok_or_else(|| format!("{} is no quantity", item["value"]))?;
            let name = item["describedObject"]["name"].as_str().unwrap_or_default().to_owned();
            Ok(Figure { name, milli: value.milli_value() })
        };
        Ok(items.iter().map(figure).collect::<Result<_, String>>().map(Answer::Figures)?)
    }

    /// Reads the Scale of an object of this resource.
    pub fn scale(resource: Resource, scale: &Value) -> Answer {
        let replicas = scale["spec"]["replicas"].as_i64().and_then(|count| i32::try_from(count).ok());
        let selector = scale["status"]["selector"].as_str().unwrap_or_default().to_owned();
        Answer::Scale { replicas: replicas.unwrap_or_default(), selector, resource }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn lists_of_both_groups_are_read() {
        let check = |list: Value, expect: Result<&[(&str, i64)], &str>| {
            let found = Answer::figures(&list);
            let expect = expect.map(|all| {
                Answer::Figures(
                    all.iter().map(|(name, milli)| Figure { name: (*name).into(), milli: *milli }).collect(),
                )
            });
            assert_eq!(found, expect.map_err(InvalidMetrics::from), "{list}");
        };
        let pods = json!([{"describedObject": {"kind": "Pod", "name": "a"}, "value": "1500m"}, {"describedObject": {"name": "b"}, "value": "2"}]);
        check(json!({"items": pods}), Ok(&[("a", 1500), ("b", 2000)]));
        check(json!({"items": [{"metricName": "queue", "value": "7k"}]}), Ok(&[("", 7_000_000)]));
        check(json!({"items": []}), Ok(&[]));
        check(json!({"kind": "Status"}), Err("the answer is no list"));
        check(json!({"items": [{"value": "many"}]}), Err("\"many\" is no quantity"));
    }
}
