//! Converts the values of MySQL and MariaDB according to the types of their columns.

use bonfire_data::{Cell, bytes_as_text};
use mysql::consts::ColumnType;
use mysql::{Column, Value};

/// The number of the character set `binary`.
const BINARY: u16 = 63;

/// How the values of a column are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conversion {
    Text,
    Binary,
    /// 32-bit floats, with the lowest byte first.
    Vector,
    /// A number as bytes, with the highest ones first.
    Bits,
    Date,
    Year,
    /// A time of day, or a duration of up to 838 hours.
    Time,
    Other,
}

impl Conversion {
    /// - `categories`: the columns whose dates and times stay as the server writes them.
    pub fn of(column: &Column, categories: &[String]) -> Conversion {
        use ColumnType::{
            MYSQL_TYPE_BIT, MYSQL_TYPE_DATE, MYSQL_TYPE_DATETIME, MYSQL_TYPE_LONG_BLOB,
            MYSQL_TYPE_MEDIUM_BLOB, MYSQL_TYPE_TIME, MYSQL_TYPE_TIMESTAMP, MYSQL_TYPE_TINY_BLOB,
            MYSQL_TYPE_YEAR,
        };
        let kind = column.column_type();
        let is_blob = matches!(
            kind,
            MYSQL_TYPE_TINY_BLOB | MYSQL_TYPE_MEDIUM_BLOB | MYSQL_TYPE_LONG_BLOB
        );
        let is_string = is_blob || kind.is_character_type() || kind.is_enum_or_set_type();
        match kind {
            _ if kind.is_vector_type() => Conversion::Vector,
            _ if kind.is_geometry_type() => Conversion::Binary,
            _ if is_string && column.character_set() == BINARY => Conversion::Binary,
            _ if is_string => Conversion::Text,
            MYSQL_TYPE_BIT => Conversion::Bits,
            _ if categories.iter().any(|name| *name == column.name_str()) => Conversion::Other,
            MYSQL_TYPE_DATE | MYSQL_TYPE_DATETIME | MYSQL_TYPE_TIMESTAMP => Conversion::Date,
            MYSQL_TYPE_YEAR => Conversion::Year,
            MYSQL_TYPE_TIME => Conversion::Time,
            _ => Conversion::Other,
        }
    }

    pub fn is_text(self) -> bool {
        self == Conversion::Text || self.is_binary()
    }

    pub fn is_binary(self) -> bool {
        matches!(self, Conversion::Binary | Conversion::Vector)
    }

    pub fn cell(self, value: Value) -> Cell {
        let bytes = match value {
            Value::NULL => return Cell::Null,
            Value::Bytes(bytes) => bytes,
            other => return Cell::Text(other.as_sql(true).trim_matches('\'').to_owned()),
        };
        let text = || String::from_utf8_lossy(&bytes).into_owned();
        Cell::Text(match self {
            Conversion::Binary => bytes_as_text(&bytes),
            Conversion::Vector => {
                let (numbers, _) = bytes.as_chunks::<4>();
                let numbers = numbers.iter().map(|x| f32::from_le_bytes(*x).to_string());
                format!("[{}]", numbers.collect::<Vec<_>>().join(","))
            }
            Conversion::Bits => {
                let number = bytes.iter().fold(0u64, |n, byte| n << 8 | u64::from(*byte));
                number.to_string()
            }
            Conversion::Date if is_zero_date(&bytes) => return Cell::Null,
            Conversion::Year if bytes == b"0000" => return Cell::Null,
            Conversion::Other if bytes.starts_with(b"0000-00-00") => return Cell::Null,
            Conversion::Time => return seconds(&text()).map_or(Cell::Null, Cell::Real),
            _ => text(),
        })
    }
}

/// Whether a date stands for an unknown one: its year, month or day is 0, or it is the default date
/// of Go and .NET.
fn is_zero_date(text: &[u8]) -> bool {
    let date = text.get(..10).unwrap_or(text);
    let mut parts = date.split(|byte| *byte == b'-');
    date == b"0001-01-01" || parts.any(|part| part.iter().all(|digit| *digit == b'0'))
}

/// The seconds of a time such as `-30:00:01.5`.
fn seconds(text: &str) -> Option<f64> {
    let (sign, text) = text.strip_prefix('-').map_or((1.0, text), |t| (-1.0, t));
    let mut parts = text.split(':').map(|part| part.parse::<f64>().ok());
    Some(sign * parts.try_fold(0.0, |sum, part| Some(sum * 60.0 + part?))?)
}

/// The names of the columns whose conversion is one of the wanted ones.
pub fn names_of(columns: &[Column], is_wanted: fn(Conversion) -> bool) -> Vec<String> {
    let wanted = columns.iter().filter(|c| is_wanted(Conversion::of(c, &[])));
    wanted.map(|c| c.name_str().into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_converted_by_their_type() {
        let text = |text: &str| Cell::Text(text.to_owned());
        let vector = [1.5f32, -0.25].map(f32::to_le_bytes).concat();
        for (conversion, bytes, expected) in [
            (Conversion::Bits, &[0u8][..], text("0")),
            (Conversion::Bits, &[1, 2], text("258")),
            (Conversion::Other, b"1", text("1")),
            (Conversion::Binary, &[0, 255], text("00ff")),
            (Conversion::Binary, b"ulm", text("ulm")),
            (Conversion::Vector, &vector, text("[1.5,-0.25]")),
            (Conversion::Text, b"0000-00-00", text("0000-00-00")),
            (Conversion::Date, b"2024-05-00 00:00:00", Cell::Null),
            (Conversion::Date, b"2000-10-10", text("2000-10-10")),
            (Conversion::Year, b"0000", Cell::Null),
            (Conversion::Time, b"-30:00:01.5", Cell::Real(-108_001.5)),
        ] {
            let found = conversion.cell(Value::Bytes(bytes.to_vec()));
            assert_eq!(found, expected, "{conversion:?} {bytes:?}");
        }
    }
}
