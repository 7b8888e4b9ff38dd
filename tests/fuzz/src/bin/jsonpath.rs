//! The JSONPath of printer columns, and the CLI's output templates.

#![no_main]

use libfuzzer_sys::fuzz_target;
use skiff_json::json;
use skiff_types::jsonpath::{JsonPath, Template};

/// A template's output grows exponentially with its unions and descents, as its user has requested.
const FAN_OUTS_MAX: usize = 6;

fuzz_target!(|text: &str| {
    let document = json!({"a": [{"b": 1, "c": "é"}, {"b": [null]}]});
    if let Ok(path) = JsonPath::parse(text) {
        assert!(path.find(&document).len() <= 3, "a simple path selects each value of one level at most once");
    }

    let fan_outs = text.matches([',', '$']).count() + text.matches("..").count();
    if let Ok(template) = Template::parse(text)
        && fan_outs <= FAN_OUTS_MAX
    {
        std::hint::black_box(template.render(&document));
    }
});
