//! Finds what a response says about rows beyond its own, under the names that APIs use for this.

use http::{HeaderMap, header};
use serde_json::{Map, Value};

/// The names in these lists are in lower case, and have only letters.
const MORE: [&str; 6] = [
    "hasmore",
    "hasnext",
    "hasnextpage",
    "hasmorepages",
    "moreresults",
    "moreitemsincollection",
];
const LAST: [&str; 3] = ["islast", "islastpage", "endofstream"];
const NEXT: [&str; 14] = [
    "next",
    "nexturl",
    "nexturi",
    "nextlink",
    "odatanextlink",
    "nextpage",
    "nextpageurl",
    "nextpageuri",
    "nextpagetoken",
    "nextcursor",
    "nextoffset",
    "nexttoken",
    "nextrecordsurl",
    "continuationtoken",
];
/// Parts of further names that may lead to the next page.
const MAYBE_NEXT: [&str; 5] = ["next", "cursor", "continu", "after", "following"];
const TOTAL: [&str; 8] = [
    "totalcount",
    "odatacount",
    "totalresults",
    "totalitems",
    "totalelements",
    "totalentries",
    "totalrecords",
    "totalrows",
];
/// Beside one of these, `total` is a number of rows. Elsewhere it may be any sum.
const BESIDE_TOTAL: [&str; 8] = [
    "limit",
    "offset",
    "skip",
    "page",
    "perpage",
    "pagesize",
    "currentpage",
    "startat",
];
/// How deep objects are searched. Lists are not searched, so rows do not count.
const DEPTH_MAX: usize = 4;

#[derive(Debug, Default)]
pub struct Signs {
    /// The path of a field such as `has_more`, and whether it says that more rows exist.
    pub more: Option<(String, bool)>,
    /// The address of the next page in the header `Link`.
    pub link: Option<String>,
    /// The path of a field such as `next_cursor` that has a value, and whether this is an address.
    pub next: Option<(String, bool)>,
    /// The same for a field whose name is less clear.
    pub maybe_next: Option<(String, bool)>,
    /// The number of rows in all pages.
    pub total: Option<u64>,
}

impl Signs {
    pub fn of(headers: &HeaderMap, response: &Value) -> Signs {
        let total = headers.get("x-total-count");
        let mut signs = Signs {
            link: next_link(headers),
            total: total.and_then(|total| total.to_str().ok()?.trim().parse().ok()),
            ..Signs::default()
        };
        if let Value::Object(object) = response {
            signs.search(object, "", DEPTH_MAX);
        }
        signs
    }

    /// Whether a field such as `has_more` says so.
    pub fn has_more(&self) -> Option<bool> {
        self.more.as_ref().map(|(_, has_more)| *has_more)
    }

    /// Keeps what was found first, so that outer fields come before inner ones.
    fn search(&mut self, object: &Map<String, Value>, prefix: &str, depth: usize) {
        let is_about_pages = object
            .keys()
            .any(|key| BESIDE_TOTAL.contains(&plain(key).as_str()));
        for (key, value) in object {
            let name = plain(key);
            let path = format!("{prefix}{key}");
            let is_in = |names: &[&str]| names.contains(&name.as_str());
            let (path, value) = match value.get("href") {
                Some(address) => (format!("{path}.href"), address),
                None => (path, value),
            };
            let is_address = value
                .as_str()
                .is_some_and(|text| text.starts_with("http") || text.starts_with(['/', '?']));
            let is_set = value.as_u64().is_some_and(|n| n > 0)
                || value
                    .as_str()
                    .is_some_and(|text| !text.is_empty() && text != "0");

            match value {
                Value::Bool(flag) if is_in(&MORE) || is_in(&LAST) => {
                    self.more.get_or_insert((path, *flag == is_in(&MORE)));
                }
                _ if is_in(&TOTAL) || (name == "total" && is_about_pages) => {
                    self.total = self.total.or(value.as_u64());
                }
                _ if is_set && is_in(&NEXT) => {
                    self.next.get_or_insert((path, is_address));
                }
                _ if is_set && MAYBE_NEXT.iter().any(|part| name.contains(part)) => {
                    self.maybe_next.get_or_insert((path, is_address));
                }
                _ => {}
            }
        }

        for (key, value) in object.iter().filter(|_| depth > 1) {
            if let Value::Object(inner) = value {
                self.search(inner, &format!("{prefix}{key}."), depth - 1);
            }
        }
    }
}

fn plain(key: &str) -> String {
    let letters = key.chars().filter(char::is_ascii_alphabetic);
    letters.map(|c| c.to_ascii_lowercase()).collect()
}

/// Finds `<https://host/rows?page=2>; rel="next"` in the headers.
fn next_link(headers: &HeaderMap) -> Option<String> {
    let links = headers.get_all(header::LINK).iter();
    // Links are separated by commas, which addresses may contain as well.
    let mut links = links
        .filter_map(|link| link.to_str().ok())
        .flat_map(|link| link.split('<').skip(1));
    links.find_map(|link| {
        let (target, attributes) = link.split_once('>')?;
        let attributes = attributes.replace('"', "").to_ascii_lowercase();
        let mut parts = attributes
            .split([';', ','])
            .filter_map(|part| part.split_once('='));
        let is_next = parts.any(|(name, value)| {
            name.trim() == "rel" && value.split(' ').any(|word| word == "next")
        });
        is_next.then(|| target.trim().to_owned())
    })
}
