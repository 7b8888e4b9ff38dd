//! Resolves an `IntOrString` that holds a count or a percentage.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// Returns the count, or the percentage of `total` rounded up or down. An unset value is zero.
pub fn resolve(amount: Option<&IntOrString>, total: i32, should_round_up: bool) -> i32 {
    match amount {
        None => 0,
        Some(IntOrString::Int(count)) => (*count).max(0),
        Some(IntOrString::String(text)) => {
            let percent: f64 = text.trim_end_matches('%').parse().unwrap_or(0.0);
            let exact = f64::from(total) * percent / 100.0;
            (if should_round_up { exact.ceil() } else { exact.floor() }) as i32
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_percentages_up_or_down() {
        let check = |amount: IntOrString, total: i32, up: i32, down: i32| {
            let rounded = [true, false].map(|up| resolve(Some(&amount), total, up));
            assert_eq!(rounded, [up, down], "{amount:?} of {total}");
        };

        let percent = |text: &str| IntOrString::String(text.into());
        check(IntOrString::Int(2), 10, 2, 2);
        check(IntOrString::Int(-2), 10, 0, 0);
        check(percent("25%"), 10, 3, 2);
        check(percent("100%"), 7, 7, 7);
        check(percent("x"), 7, 0, 0);
        assert_eq!(resolve(None, 7, true), 0);
    }
}
