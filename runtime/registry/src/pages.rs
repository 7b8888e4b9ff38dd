//! List pagination with the `n` and `last` query parameters and the `Link` header (OCI distribution specification,
//! "Listing Tags").

/// One page of a sorted list.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    pub items: Vec<String>,
    /// The query of the next page, if any.
    pub next: Option<String>,
}

/// Returns a query parameter.
pub fn value(query: &str, key: &str) -> Option<String> {
    let parameter = query.split('&').find_map(|pair| pair.split_once('=').filter(|(name, _)| *name == key));
    parameter.map(|(_, value)| decode(value))
}

/// Decodes percent escapes and `+`.
fn decode(text: &str) -> String {
    percent_encoding::percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

/// Returns the page that a query selects.
pub fn page(mut names: Vec<String>, query: &str) -> Page {
    names.sort();
    names.dedup();
    if let Some(last) = value(query, "last") {
        names.retain(|item| *item > last);
    }

    let Some(count) = value(query, "n").and_then(|text| text.parse::<usize>().ok()) else {
        return Page { items: names, next: None };
    };

    let has_more = names.len() > count;
    names.truncate(count);
    let next = names.last().filter(|_| has_more).map(|last| format!("n={count}&last={last}"));
    Page { items: names, next }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paginates_lists() {
        let check = |query: &str, items: &[&str], next: Option<&str>| {
            let all = ["b", "a", "d", "c"].map(String::from).to_vec();
            let expected =
                Page { items: items.iter().map(|i| (*i).to_owned()).collect(), next: next.map(String::from) };
            assert_eq!(page(all, query), expected, "{query}");
        };

        check("", &["a", "b", "c", "d"], None);
        check("n=2", &["a", "b"], Some("n=2&last=b"));
        check("n=2&last=b", &["c", "d"], None);
        check("last=a&n=1", &["b"], Some("n=1&last=b"));
        check("last=zz", &[], None);
        check("n=0", &[], None);
        check("n=x", &["a", "b", "c", "d"], None);

        assert_eq!(value("from=a%2Fb&mount=sha256%3A1", "from").as_deref(), Some("a/b"));
        assert_eq!(value("a=1%2&b=%zz", "b").as_deref(), Some("%zz"));
    }
}
