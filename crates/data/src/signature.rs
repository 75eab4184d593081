//! Recognises the format of a file by its first bytes, whatever its name says.

/// The number of bytes that [`recognise`] should get.
pub(crate) const START_BYTES: usize = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Parquet,
    /// A workbook, or another file in one of the containers that workbooks use.
    Workbook,
    Image,
    Archive,
    Other,
}

/// A format, with its name in a sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Signature {
    pub name: &'static str,
    pub family: Family,
}

/// The position of some bytes, these bytes, and their format. The first match counts.
const SIGNATURES: [(usize, &[u8], &str, Family); 39] = [
    (0, b"PAR1", "a Parquet file", Family::Parquet),
    (
        0,
        b"PK\x03\x04",
        "a ZIP archive or workbook",
        Family::Workbook,
    ),
    (
        0,
        b"\xd0\xcf\x11\xe0",
        "an old Excel workbook",
        Family::Workbook,
    ),
    (0, b"\xff\xd8\xff", "a JPEG image", Family::Image),
    (0, b"\x89PNG", "a PNG image", Family::Image),
    (8, b"WEBPVP8", "a WebP image", Family::Image),
    (0, b"GIF8", "a GIF image", Family::Image),
    (0, b"II*\0", "a TIFF image", Family::Image),
    (0, b"MM\0*", "a TIFF image", Family::Image),
    (4, b"ftypavi", "an AVIF image", Family::Image),
    (4, b"ftyphe", "a HEIC image", Family::Image),
    (4, b"ftypmif1", "a HEIF image", Family::Image),
    (4, b"JXL \r\n", "a JPEG XL image", Family::Image),
    (0, b"\xff\x0a", "a JPEG XL image", Family::Image),
    (4, b"jP  \r\n", "a JPEG 2000 image", Family::Image),
    (0, b"\xff\x4f\xff\x51", "a JPEG 2000 image", Family::Image),
    (0, b"8BPS", "a Photoshop image", Family::Image),
    (128, b"DICM", "a DICOM image", Family::Image),
    (0, b"\x1f\x8b", "a gzip file", Family::Archive),
    (0, b"\x28\xb5\x2f\xfd", "a zstd file", Family::Archive),
    (4, b"1AY&SY", "a bzip2 file", Family::Archive),
    (0, b"\xfd7zXZ", "an xz file", Family::Archive),
    (0, b"\x04\x22\x4d\x18", "an LZ4 file", Family::Archive),
    (0, b"7z\xbc\xaf", "a 7z archive", Family::Archive),
    (0, b"Rar!\x1a", "a RAR archive", Family::Archive),
    (257, b"ustar", "a tar archive", Family::Archive),
    (0, b"BM", "a BMP image", Family::Image),
    (4, b"ftyp", "a video", Family::Other),
    (0, b"%PDF-", "a PDF document", Family::Other),
    (0, b"SQLite format 3\0", "an SQLite database", Family::Other),
    (0, b"ARROW1", "an Arrow or Feather file", Family::Other),
    (0, b"ORC", "an ORC file", Family::Other),
    (0, b"Obj\x01", "an Avro file", Family::Other),
    (0, b"\x89HDF", "an HDF5 file", Family::Other),
    (0, b"\x93NUMPY", "a NumPy array", Family::Other),
    (0, b"\x80\x04\x95", "a Python pickle", Family::Other),
    (0, b"\x80\x05\x95", "a Python pickle", Family::Other),
    (0, b"<stata_dta>", "a Stata file", Family::Other),
    (0, b"$FL2@", "an SPSS file", Family::Other),
];

impl Signature {
    /// Says what a file is that should have been a table, and what to do.
    pub fn problem(self) -> String {
        let advice = match self.family {
            Family::Parquet | Family::Workbook | Family::Image => {
                "give the file the extension of its format"
            }
            Family::Archive => "unpack it first",
            Family::Other => "export its rows as CSV or Parquet",
        };
        format!("this is {}: {advice}", self.name)
    }
}

/// The binary format of a file that begins with these bytes.
pub(crate) fn recognise(start: &[u8]) -> Option<Signature> {
    let start = &start[..start.len().min(START_BYTES)];
    let found = SIGNATURES.iter().find(|(at, bytes, ..)| {
        // A text may have the same letters, as in the column `BMI`.
        let may_be_text = bytes.iter().all(u8::is_ascii_alphanumeric) && !start.contains(&0);
        start.get(*at..).is_some_and(|rest| rest.starts_with(bytes)) && !may_be_text
    });
    found.map(|&(_, _, name, family)| Signature { name, family })
}

pub(crate) const LFS_POINTER: &str = "a pointer of Git LFS";

/// Whether a text begins as the answer of a web server does, unlike an exported table.
pub(crate) fn is_whole_page(text: &[u8]) -> bool {
    let start = text[..text.len().min(START_BYTES)].to_ascii_lowercase();
    start.starts_with(b"<!doctype html") || start.starts_with(b"<html")
}

/// The name of the format of a text that is no data, such as what a failed download leaves.
pub(crate) fn markup(start: &[u8]) -> Option<&'static str> {
    let start = &start[..start.len().min(START_BYTES)];
    let text = start.strip_prefix(b"\xef\xbb\xbf").unwrap_or(start);
    let text = String::from_utf8_lossy(text.trim_ascii_start()).to_ascii_lowercase();
    let begins = |tags: &[&str]| tags.iter().any(|tag| text.starts_with(tag));
    let is_xml = begins(&["<?xml", "<!--"]);
    if begins(&["version https://git-lfs"]) {
        Some(LFS_POINTER)
    } else if begins(&["<svg"]) || (is_xml && text.contains("<svg")) {
        Some("an SVG image")
    } else if begins(&[
        "<!doctype html",
        "<html",
        "<head>",
        "<body",
        "<meta ",
        "<table",
    ]) || (is_xml && text.contains("<html"))
    {
        Some("a web page (HTML)")
    } else {
        is_xml.then_some("an XML document")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_that_begin_like_a_binary_format_are_texts() {
        for text in ["BMI,age\n", "PAR1,PAR2\n", "ORCID\n", "GIF8\n", "", "a"] {
            assert_eq!(recognise(text.as_bytes()), None, "{text}");
        }
        let found = recognise(b"BM6\0\0\0").map(|found| found.name);
        assert_eq!(found, Some("a BMP image"));
        assert_eq!(markup(b"<5,>5\n1,2\n"), None);
    }
}
