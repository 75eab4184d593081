//! Paths into JSON, such as `meta.next`, `data[-1].id` and `@odata.nextLink`.

use serde_json::Value;

/// The value at a path. A key may contain dots and brackets. Negative positions in lists count from
/// the end.
pub fn find<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    let rest_in = |value: &'a Value, rest: &str| match rest {
        "" => Some(value),
        _ if rest.starts_with('[') => find(value, rest),
        _ => find(value, rest.strip_prefix('.')?),
    };
    match value {
        Value::Array(list) => {
            let (position, rest) = path.strip_prefix('[')?.split_once(']')?;
            let position = match position.strip_prefix('-') {
                Some(back) => list.len().checked_sub(back.parse().ok()?)?,
                None => position.parse().ok()?,
            };
            rest_in(list.get(position)?, rest)
        }
        Value::Object(object) => {
            ends(path).find_map(|end| rest_in(object.get(&path[..end])?, &path[end..]))
        }
        _ => None,
    }
}

/// Whether a path or a beginning of it leads to `null`.
pub fn is_null(value: &Value, path: &str) -> bool {
    value.is_null() || ends(path).any(|end| find(value, &path[..end]).is_some_and(Value::is_null))
}

/// The positions at which a key in the path may end.
fn ends(path: &str) -> impl Iterator<Item = usize> {
    let marks = path.match_indices(['.', '[']);
    marks.map(|(at, _)| at).chain([path.len()])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_have_keys_with_dots_and_positions() {
        let value = json!({
            "@odata.nextLink": 1,
            "a": { "b.c": 2, "d": null },
            "a.e": 3,
            "data": [{ "id": 4 }, { "id": 5, "sort": [6] }],
        });

        let check = |path, expected: Option<u64>| {
            assert_eq!(
                find(&value, path).and_then(Value::as_u64),
                expected,
                "{path}"
            );
        };
        check("@odata.nextLink", Some(1));
        check("a.b.c", Some(2));
        check("a.e", Some(3));
        check("data[0].id", Some(4));
        check("data[-1].id", Some(5));

        check("data[-1].sort[0]", Some(6));
        for missing in [
            "data[-3].id",
            "data[2].id",
            "data[x]",
            "data[0]id",
            "a.b",
            "",
        ] {
            check(missing, None);
        }

        assert_eq!(find(&value["data"], "[-1].id"), Some(&json!(5)));
        assert!(is_null(&value, "a.d.next") && !is_null(&value, "a.f"));
    }
}
