//! Finds the format of a table from its content, which may differ from what the extension says.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde_json::Value;

use super::text::TextFile;
use super::{Format, ImportLog, csv};
use crate::error::DataError;
use crate::notice::Notice;
use crate::options::{ImportOptions, Reading};
use crate::signature::{self, Family, START_BYTES};

/// Bytes of a text from which its format is judged.
const TEXT_BYTES: u64 = 1 << 16;

/// The format in which a source is read, given its first file. Adds a notice if that is not the
/// format of the extension.
///
/// # Errors
/// The file has a format that cannot be read.
pub(super) fn true_format(
    named: Format,
    path: &Path,
    options: &ImportOptions,
    log: &ImportLog,
) -> Result<Format, DataError> {
    let reading = options.reading();
    if named == Format::Images || (named == Format::Text && !options.allows_table_in_text()) {
        return Ok(named);
    }
    let mut found = of_file(named, path, &reading)?;
    if found == Format::Text && reading.delimiter.is_some() {
        return Ok(Format::Csv);
    }
    if found == Format::Text && csv::is_table(path, &reading) {
        found = Format::Csv;
    }
    log.note(Notice::source(match (named, found) {
        _ if named == found => return Ok(found),
        (Format::Text, Format::Csv | Format::Json) => "read as a table. A spec without data.label, such as that of a language model, reads it as lines of text (with init or dataset add: --type text=text)".to_owned(),
        (_, Format::Csv) => format!("this is not {} but a text file, and is read as CSV", named.name()),
        _ => format!("this is not {} but {}, and is read as such", named.name(), found.name()),
    }));
    Ok(found)
}

/// The format of a file that is expected to have the format `named`. It stays so unless the content
/// clearly has another.
///
/// # Errors
/// The file cannot be read, or has a format that cannot.
pub(super) fn of_file(named: Format, path: &Path, reading: &Reading) -> Result<Format, DataError> {
    let mut start = Vec::new();
    let read = File::open(path).and_then(|f| f.take(START_BYTES as u64).read_to_end(&mut start));
    read.map_err(|e| DataError::read(path, e))?;
    match signature::recognise(&start).map(|found| found.family) {
        Some(Family::Parquet) => return Ok(Format::Parquet),
        Some(Family::Workbook) => return Ok(Format::Workbook),
        None if start.is_empty() || (named == Format::Parquet && start.starts_with(b"PAR1")) => {
            return Ok(named);
        }
        // The reader of a binary format says how its file is damaged.
        None if matches!(named, Format::Parquet | Format::Workbook)
            && start.contains(&0)
            && encoding_rs::Encoding::for_bom(&start).is_none() =>
        {
            return Ok(named);
        }
        _ => {}
    }

    let text = TextFile::open(path, ImportLog::default(), reading.encoding.as_deref())?;
    start.clear();
    // The reader of the format reports a damaged file, with the position.
    let _ = text.take(TEXT_BYTES).read_to_end(&mut start);
    let text = start.trim_ascii_start();
    let problem = match (named, signature::markup(text)) {
        (Format::Workbook, _) if text.starts_with(b"<") => {
            "this is HTML or XML and not a workbook: open it in a spreadsheet program, and save it as .xlsx or .csv".to_owned()
        }
        (_, Some(name @ signature::LFS_POINTER)) => {
            format!("this is {name} and not the data: fetch it with git lfs pull")
        }
        _ if signature::is_whole_page(text) => {
            "this is a web page and not the data: download the file itself".to_owned()
        }
        (Format::Text, _) | (_, None) => return Ok(of_text(named, text)),
        (_, Some(name)) => format!("this is {name}: export its rows as CSV"),
    };
    Err(DataError::source(path, problem))
}

fn of_text(named: Format, text: &[u8]) -> Format {
    let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let has_delimiter = |line: &[u8]| line.iter().any(|byte| b",;\t|".contains(byte));
    let may_be_json = |line: &[u8]| line.starts_with(b"{") || line.starts_with(b"[");
    match named {
        _ if is_json(text) => Format::Json,
        Format::Json if lines.clone().any(may_be_json) => named,
        Format::Json if !lines.next().is_some_and(has_delimiter) => named,
        Format::Text => named,
        _ => Format::Csv,
    }
}

/// Whether a text begins with an object or a list of objects that ends with its line, or beyond the
/// text.
fn is_json(text: &[u8]) -> bool {
    let mut signs = text.iter().filter(|byte| !byte.is_ascii_whitespace());
    let first = (signs.next(), signs.next());
    if !matches!(first, (Some(b'{'), Some(b'"')) | (Some(b'['), Some(b'{'))) {
        return false;
    }
    let text = bonfire_spec::json::replace_non_finite(text, |_| "null".to_owned());
    let mut values = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
    match values.next() {
        Some(Ok(_)) => {
            let mut rest = text[values.byte_offset()..].iter();
            let next = rest.find(|byte| !b" \r".contains(byte));
            next.is_none_or(|byte| *byte == b'\n')
        }
        Some(Err(error)) => error.is_eof(),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clear_content_overrules_the_extension() {
        use Format::{Csv, Json, Parquet, Text};
        for (named, text, expected) in [
            (Csv, "{\"a\": 1, \"b\": NaN}\r\n{\"a\": 2}\n", Json),
            (Csv, "[\n  {\"a\": 1},\n  {\"a\"", Json),
            (Csv, "{\"a\": 1}\tyes\n", Csv),
            (Csv, "[kg],[m]\n1,2\n", Csv),
            (Json, "a,b\n1,2\n", Csv),
            (Json, "written today, by hand\n{\"a\": 1}\n", Json),
            (Json, "nothing", Json),
            (Text, "a,b\n", Text),
            (Parquet, "a\n1\n", Csv),
        ] {
            assert_eq!(of_text(named, text.as_bytes()), expected, "{text}");
        }
    }
}
