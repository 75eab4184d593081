//! Decides after each page of an API whether there is a next one, and whether rows would be
//! missing.

use std::collections::HashSet;

use bonfire_client::Error;
use bonfire_client::api::escape;
use serde_json::Value;
use url::Url;

use super::Pages;
use super::path::{find, is_null};
use super::signs::Signs;

/// Maximum number of empty pages in a row that name a next one.
const EMPTY_PAGES_MAX: u32 = 1_000;
/// Parameters with which the user's address may skip rows, so that the total number says nothing.
const SKIPPING: [&str; 9] = [
    "page", "offset", "skip", "$skip", "%24skip", "start", "startAt", "after", "cursor",
];
const CHECK_PAGES: &str = "check the setting pages of the source";

pub struct Progress<'a> {
    pages: Option<&'a Pages>,
    first: &'a Url,
    /// The address of the page that is read now.
    pub url: Url,
    /// The addresses of the pages before it.
    seen: HashSet<Url>,
    rows: u64,
    empty_pages: u32,
    /// The lowest total that a page has named. It may grow while the pages are read.
    total: Option<u64>,
}

impl<'a> Progress<'a> {
    pub fn start(pages: Option<&'a Pages>, first: &'a Url) -> Progress<'a> {
        Progress {
            pages,
            first,
            url: first.clone(),
            seen: HashSet::new(),
            rows: 0,
            empty_pages: 0,
            total: None,
        }
    }

    pub fn is_first(&self) -> bool {
        self.seen.is_empty()
    }

    /// Goes to the next page. Returns whether there is one.
    ///
    /// - `rows`: their number in this page.
    ///
    /// # Errors
    /// More rows exist, but `pages` does not lead to them.
    pub fn advance(&mut self, signs: &Signs, response: &Value, rows: u64) -> Result<bool, Error> {
        self.rows += rows;
        self.empty_pages = if rows == 0 { self.empty_pages + 1 } else { 0 };
        self.total = self.total.into_iter().chain(signs.total).min();
        let is_at_end = signs.has_more() == Some(false);
        let next = match self.next(signs, response, rows)? {
            // Some APIs name a next page even after the last row.
            Some(_) if rows == 0 && is_at_end => None,
            Some(next) if next == self.url && (rows == 0 || is_at_end) => None,
            next => next,
        };
        let Some(next) = next else {
            self.check_end(signs, response)?;
            return Ok(false);
        };
        self.seen.insert(std::mem::replace(&mut self.url, next));
        if self.seen.contains(&self.url) {
            let text = "the response names a page that was read already as the next one";
            return Err(Error::invalid(text).hint(CHECK_PAGES));
        }
        if self.empty_pages > EMPTY_PAGES_MAX {
            let text = format!("more than {EMPTY_PAGES_MAX} pages in a row have no rows");
            return Err(
                Error::invalid(text).hint("check the settings rows and pages of the source")
            );
        }
        Ok(true)
    }

    fn next(&self, signs: &Signs, response: &Value, rows: u64) -> Result<Option<Url>, Error> {
        let at = |path: &str| match find(response, path) {
            Some(Value::String(text)) if !text.is_empty() => Ok(Some(text.clone())),
            Some(Value::Number(number)) => Ok(Some(number.to_string())),
            None | Some(Value::Null | Value::Bool(false) | Value::String(_)) => Ok(None),
            Some(_) => Err(
                Error::invalid(format!("{path} is neither a text nor a number")).hint(CHECK_PAGES),
            ),
        };

        let join = |next: String| {
            let invalid =
                |e| Error::invalid(format!("the address of the next page is invalid: {e}"));
            self.url.join(&next).map_err(invalid)
        };
        let start = |name: &str| parameter(self.first, name).and_then(|n| n.parse::<u64>().ok());
        let with = |name: &str, value: String| with_parameter(self.first, name, &value);

        Ok(match self.pages {
            None | Some(Pages::One) => None,
            Some(Pages::Link) => signs.link.clone().map(join).transpose()?,
            Some(Pages::Url(path)) => at(path)?.map(join).transpose()?,
            Some(Pages::Cursor { parameter, from }) => {
                at(from)?.map(|value| with(parameter, value))
            }
            Some(Pages::Page(name)) if rows > 0 || signs.has_more() == Some(true) => {
                let page = start(name)
                    .unwrap_or(1)
                    .saturating_add(self.seen.len() as u64 + 1);
                Some(with(name, page.to_string()))
            }
            Some(Pages::Offset(name)) if rows > 0 => {
                let offset = start(name).unwrap_or(0).saturating_add(self.rows);
                Some(with(name, offset.to_string()))
            }
            Some(Pages::Page(_) | Pages::Offset(_)) => None,
        })
    }

    /// The path in `pages`, if the first response lacks it. This may be the only page, or the path
    /// may be wrong.
    pub fn missing_path(&self, response: &Value) -> Option<&'a str> {
        let (Pages::Url(path) | Pages::Cursor { from: path, .. }) = self.pages? else {
            return None;
        };
        let is_missing = find(response, path).is_none() && !is_null(response, path);
        (is_missing && self.is_first() && self.rows > 0).then_some(path.as_str())
    }

    /// Checks that the last response shows no further rows.
    pub fn check_end(&self, signs: &Signs, response: &Value) -> Result<(), Error> {
        if self.pages == Some(&Pages::One) {
            return Ok(());
        }

        let is_path_missing = self.missing_path(response).is_some();
        let next = signs
            .next
            .as_ref()
            .or(signs.maybe_next.as_ref().filter(|_| is_path_missing));

        // Once `pages` has led to a second page, other ways to get there do not matter.
        let is_unproven = self.is_first() && self.rows > 0 && signs.has_more() != Some(false);
        let total = self
            .total
            .filter(|total| *total > self.rows && !self.skips_rows());
        let sign = match (&signs.more, next, total) {
            (Some((path, true)), ..) => format!("its field {path} says so"),
            _ if is_unproven && signs.link.is_some() => {
                "its header Link names a next page".to_owned()
            }
            (_, Some((path, _)), _) if is_unproven => format!("it has {path}"),
            (.., Some(total)) => format!("it says that there are {total}"),
            _ => return Ok(()),
        };

        let fix = match next {
            _ if !self.is_first() => {
                "check pages (if page numbers begin at 0, add the first one to the address), or ask for fewer rows if the API has a limit".to_owned()
            }
            _ if signs.link.is_some() => "set pages: link".to_owned(),
            Some((path, true)) => format!("set pages: {{ url: \"{path}\" }}"),
            Some((path, false)) => format!("set pages: {{ cursor: {{ parameter: NAME, from: \"{path}\" }} }}"),
            None => "set pages to the way in which this API gives its next page".to_owned(),
        };

        let text = format!(
            "the response shows that there are more rows than the {} that were read: {sign}",
            self.rows
        );
        let hint = format!(
            "in the source of the dataset's YAML file, {fix}; pages: one reads only the first page"
        );
        Err(Error::invalid(text).hint(hint))
    }

    /// Whether the user's address may begin after the first row.
    fn skips_rows(&self) -> bool {
        let own = match self.pages {
            Some(
                Pages::Page(name)
                | Pages::Offset(name)
                | Pages::Cursor {
                    parameter: name, ..
                },
            ) => Some(name.as_str()),
            _ => None,
        };
        SKIPPING.into_iter().chain(own).any(|name| {
            let is_page =
                name == "page" || matches!(self.pages, Some(Pages::Page(own)) if own == name);
            let is_start = |value: &str| matches!(value, "" | "0") || (is_page && value == "1");
            parameter(self.first, name).is_some_and(|value| !is_start(value))
        })
    }
}

fn parameter<'a>(url: &'a Url, name: &str) -> Option<&'a str> {
    let mut pairs = url
        .query()?
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    pairs
        .find(|(key, _)| is_parameter(key, name))
        .map(|(_, value)| value)
}

/// - `key`: as it is in an address, where `page[number]` may be escaped.
fn is_parameter(key: &str, name: &str) -> bool {
    key == name || percent_encoding::percent_decode_str(key).eq(name.bytes())
}

fn with_parameter(url: &Url, name: &str, value: &str) -> Url {
    let is_other = |pair: &&str| {
        !pair.is_empty() && !is_parameter(pair.split('=').next().unwrap_or_default(), name)
    };
    let new = format!("{name}={}", escape(value));
    let others = url.query().unwrap_or_default().split('&').filter(is_other);
    let query: Vec<&str> = others.chain([new.as_str()]).collect();
    let mut next = url.clone();
    next.set_query(Some(&query.join("&")));
    next
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, header};
    use serde_json::json;

    use super::super::rows_of;
    use super::*;

    /// Reads these responses. Returns the address of the next page, `end`, or the error.
    fn after(query: &str, pages: Value, link: &str, responses: &[Value]) -> String {
        let first: Url = format!("https://a.b/rows{query}").parse().unwrap();
        let pages: Option<Pages> = serde_json::from_value(pages).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(header::LINK, link.parse().unwrap());
        let mut progress = Progress::start(pages.as_ref(), &first);
        for response in responses {
            let rows = rows_of(response, None).unwrap().1.len() as u64;
            match progress.advance(&Signs::of(&headers, response), response, rows) {
                Ok(true) => {}
                Ok(false) => return "end".to_owned(),
                Err(failure) => return failure.to_string(),
            }
        }
        progress.url.as_str().replace("https://a.b", "")
    }

    fn cursor(from: &str) -> Value {
        json!({ "cursor": { "parameter": "after", "from": from } })
    }

    #[test]
    fn the_next_page_is_found() {
        let link = "<https://a.b/x>; rel=\"prev\", </rows?only=a,b&page=9>; rel=\"next last\", </y>; rel=last";
        let full = [
            json!({ "rows": [{ "id": 1 }, { "id": 2 }], "meta": { "next": "a b", "url": "?after=5" } }),
        ];
        let next = |pages| after("?n=2&page=3", pages, link, &full);
        assert_eq!(next(json!("link")), "/rows?only=a,b&page=9");
        assert_eq!(next(json!({ "page": "page" })), "/rows?n=2&page=4");
        assert_eq!(next(json!({ "offset": "from" })), "/rows?n=2&page=3&from=2");
        assert_eq!(next(json!({ "url": "meta.url" })), "/rows?after=5");
        assert_eq!(next(cursor("meta.next")), "/rows?n=2&page=3&after=a%20b");
        assert_eq!(next(cursor("rows[-1].id")), "/rows?n=2&page=3&after=2");
        assert_eq!(next(json!("one")), "end");
        assert!(next(Value::Null).contains("set pages: link"));
        assert!(next(cursor("meta")).contains("neither a text nor a number"));
        assert_eq!(
            after("?p%5Bn%5D=0", json!({ "page": "p[n]" }), "", &full),
            "/rows?p[n]=1"
        );
    }

    #[test]
    fn empty_pages_end_the_rows_unless_they_name_a_next_one() {
        let next = |pages, responses: &[Value]| after("", pages, "", responses);
        let empty = [json!({ "rows": [], "meta": { "next": null } })];
        for pages in [
            cursor("meta.next"),
            cursor("rows[-1].id"),
            json!({ "page": "p" }),
            json!({ "offset": "p" }),
        ] {
            assert_eq!(next(pages, &empty), "end");
        }
        let page = |rows: Value, next: &str| json!({ "rows": rows, "next": next });
        let a = page(json!([1]), "a");
        let b = page(json!([]), "b");
        assert_eq!(
            next(cursor("next"), &[a.clone(), b.clone()]),
            "/rows?after=b"
        );
        assert_eq!(
            next(cursor("next"), &[a.clone(), b.clone(), b.clone()]),
            "end"
        );
        assert!(next(cursor("next"), &[a.clone(), b, a]).contains("read already"));
        let endless: Vec<Value> = (0..2_000)
            .map(|n| page(json!([]), &n.to_string()))
            .collect();
        assert!(next(cursor("next"), &endless).contains("have no rows"));
        let filtered = [json!({ "rows": [], "has_more": true })];
        assert_eq!(next(json!({ "page": "p" }), &filtered), "/rows?p=2");
    }

    #[test]
    fn rows_that_cannot_be_reached_are_an_error() {
        let check = |query: &str, pages: Value, mut response: Value, expected: &str| {
            response["rows"] = json!([1, 2]);
            let found = after(query, pages, "", &[response]);
            let is_as_expected =
                found == expected || (expected != "end" && found.contains(expected));
            assert!(is_as_expected, "{found}");
        };

        let none = || Value::Null;
        check(
            "",
            none(),
            json!({ "@odata.nextLink": "/b" }),
            "url: \"@odata.nextLink\"",
        );
        check(
            "",
            none(),
            json!({ "_links": { "next": { "href": "/b" } } }),
            "_links.next.href",
        );

        check(
            "",
            cursor("next"),
            json!({ "meta": { "end_cursor": "b" } }),
            "from: \"meta.end_cursor\"",
        );
        check(
            "",
            cursor("next"),
            json!({ "next": null, "hasMore": true }),
            "hasMore",
        );

        check(
            "?page=1",
            none(),
            json!({ "total_count": 3 }),
            "there are 3",
        );
        check("", none(), json!({ "total": 3, "limit": 2 }), "there are 3");
        check("?page=2", none(), json!({ "total_count": 3 }), "end");
        check(
            "",
            none(),
            json!({ "total": 300, "next_update": "soon" }),
            "end",
        );

        check("", none(), json!({ "total_count": 2, "next": null }), "end");
        check(
            "",
            none(),
            json!({ "has_more": false, "next_cursor": "b" }),
            "end",
        );
    }
}
