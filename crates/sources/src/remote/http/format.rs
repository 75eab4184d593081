//! Chooses the format of a download from its first bytes, its headers and its address, in this
//! order.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bonfire_data::{COMPRESSED, EXTENSIONS};
use http::{HeaderMap, header};

const START_BYTES: u64 = 1 << 10;
const PARQUET: [&str; 3] = ["parquet", "parq", "pq"];
const WORKBOOK: [&str; 5] = ["xlsx", "xlsm", "xlsb", "xls", "ods"];
const JSON: [&str; 3] = ["json", "jsonl", "ndjson"];

/// The first bytes of a file, after decompressing it.
pub fn start(path: &Path) -> io::Result<Vec<u8>> {
    let content = bonfire_store::Decompressed::new(File::open(path)?)?;
    let mut start = Vec::new();
    // The import reports a damaged file.
    let _ = content.take(START_BYTES).read_to_end(&mut start);
    Ok(start)
}

/// A name for the download whose extension is that of its format.
///
/// - `path`: that of its address.
pub fn file_name(path: &str, headers: &HeaderMap, start: &[u8]) -> String {
    let last = path.rsplit('/').next().unwrap_or_default();
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
    let last: String = last.chars().filter(is_allowed).collect();
    let last = last.to_ascii_lowercase();
    let in_address = extension(&last);
    // Some servers call every attachment `.txt`.
    let attached = attachment(headers).and_then(|name| extension(&name));
    let named = attached.filter(|found| *found != "txt").or(in_address);
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok())
        .unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    match choose(named, &kind.to_ascii_lowercase(), start) {
        // Letters of other scripts are missing, so there may be nothing before the extension.
        chosen if Some(chosen) == in_address => format!("rows-{last}"),
        chosen => format!("rows.{chosen}"),
    }
}

/// - `named`: the extension in the name of the file.
/// - `kind`: its `Content-Type`.
fn choose(named: Option<&'static str>, kind: &str, start: &[u8]) -> &'static str {
    let named_as = |extensions: &[&str]| named.filter(|named| extensions.contains(named));
    // A header of a CSV file may begin with these letters, too.
    if start.starts_with(b"PAR1") && start.iter().any(|byte| matches!(byte, 0 | 0x15)) {
        return named_as(&PARQUET).unwrap_or("parquet");
    }

    if start.starts_with(b"\xd0\xcf\x11\xe0") {
        return "xls";
    }

    if start.starts_with(b"PK\x03\x04") {
        return match named_as(&["xlsm", "xlsb", "ods"]) {
            Some(named) => named,
            None if start.windows(12).any(|part| part == b"opendocument") => "ods",
            None if kind.contains("sheet.binary") => "xlsb",
            None => "xlsx",
        };
    }

    let text = start.strip_prefix(b"\xef\xbb\xbf").unwrap_or(start);
    let mut signs = text.iter().filter(|byte| !byte.is_ascii_whitespace());
    let is_json = matches!(
        (signs.next(), signs.next()),
        (Some(b'{'), Some(b'"' | b'}')) | (Some(b'['), Some(b'{' | b'[' | b']'))
    );
    let is_sent_as_json = kind.contains("json");
    // Stores often send files with a wrong type, so the content has to agree with it.
    if is_json && (is_sent_as_json || named.is_none()) {
        return named_as(&JSON).unwrap_or("json");
    }

    let is_binary = named_as(&PARQUET).or(named_as(&WORKBOOK)).is_some();
    let is_misnamed = is_binary || (named_as(&JSON).is_some() && !is_json);
    match (named, kind) {
        (Some(named), _) if !is_misnamed => named,
        (_, "text/tab-separated-values") => "tsv",
        (_, "text/csv") => "csv",
        (Some(named), _) => named,
        (None, "application/vnd.apache.parquet") => "parquet",
        (None, _) if is_sent_as_json => "json",
        (None, _) => "csv",
    }
}

/// The extension of a name in lower case, if it is that of a format: `csv` for `a.csv.gz`.
fn extension(name: &str) -> Option<&'static str> {
    let mut parts = name.split('.').skip(1).collect::<Vec<_>>();
    parts.pop_if(|last| COMPRESSED.contains(last));
    let last = parts.pop()?;
    EXTENSIONS.into_iter().find(|known| *known == last)
}

/// The name in `Content-Disposition: attachment; filename="rows.csv"`, in lower case.
fn attachment(headers: &HeaderMap) -> Option<String> {
    let text = headers.get(header::CONTENT_DISPOSITION)?.as_bytes();
    let text = String::from_utf8_lossy(text).to_ascii_lowercase();
    let (_, name) = text.split_once("filename")?.1.split_once('=')?;
    let name = match name.trim_start().strip_prefix('"') {
        Some(quoted) => quoted.split('"').next(),
        None => name.split(';').next(),
    };
    Some(name?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(path: &str, kind: &str, attachment: &str, start: &[u8], expected: &str) {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, kind.parse().unwrap());
        headers.insert(header::CONTENT_DISPOSITION, attachment.parse().unwrap());
        assert_eq!(file_name(path, &headers, start), expected);
    }

    #[test]
    fn the_content_comes_first() {
        check("/a.csv", "text/csv", "", b"PAR1\x15\0", "rows.parquet");
        check("/", "", "", b"PAR1,PAR2\n1,2", "rows.csv");
        check("/7", "", "", b"PK\x03\x04", "rows.xlsx");
        check("/a.xls", "", "", b"PK\x03\x04", "rows.xlsx");
        check(
            "/7",
            "",
            "",
            b"PK\x03\x04vnd.oasis.opendocument",
            "rows.ods",
        );
        check("/7", "text/plain", "", b"\xef\xbb\xbf[\n {", "rows.json");
        check("/7", "text/plain", "", b"[id],[town]", "rows.csv");
    }

    #[test]
    fn headers_come_before_the_address() {
        let json = "application/vnd.api+JSON; charset=utf-8";
        check("/a.csv", json, "", b"{\"a\"", "rows.json");
        check("/a.json", "text/csv", "", b"a,b", "rows.csv");
        check(
            "/a.csv",
            "",
            "attachment; filename=\"a;b.TSV\"",
            b"a",
            "rows.tsv",
        );
        check(
            "/7",
            "",
            "attachment; filename*=UTF-8''a.tsv.gz; size=1",
            b"a",
            "rows.tsv",
        );
        check(
            "/7",
            "text/csv",
            "attachment; filename=f.txt",
            b"a",
            "rows.csv",
        );
    }

    #[test]
    fn the_address_counts_if_nothing_contradicts_it() {
        check("/SALES.XLSX", "", "", b"PK\x03\x04", "rows-sales.xlsx");
        check("/データ.csv.gz", "", "", b"a,b", "rows-.csv.gz");
        check("/a.csv", "application/json", "", b"a,b", "rows-a.csv");
        check("/a.txt", "text/plain", "", b"{\"a\"", "rows-a.txt");
        check("/export", "", "", b"", "rows.csv");
    }
}
