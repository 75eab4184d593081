//! Decides how a column is converted, from the profile of its values and the user's options, and
//! notes what was assumed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bonfire_spec::dataset::ENCODED;
use bonfire_spec::dates::{DateError, date_order};
use bonfire_spec::spec::ColumnKind;
use bonfire_spec::spec::language_model::{MESSAGES, TOOLS};

use super::profile::{CellExample, ColumnProfile, NUMBERS_PER_TEXT};
use super::{ColumnPlan, NumberFormat, image, set_nulls, set_type};
use crate::error::DataError;
use crate::notice::Notice;
use crate::nulls::NullValues;
use crate::number::{Decimal, parse};
use crate::options::ImportOptions;
use crate::source::{Format, SourceReader};

pub(super) struct ColumnPlanner<'a> {
    pub source: &'a SourceReader,
    pub options: &'a ImportOptions,
    pub decimal: Decimal,
    pub nulls: Arc<NullValues>,
    /// Those that occur in the source, or that the user has listed.
    pub null_texts: BTreeSet<String>,
    /// The column whose names of image files stand for these files.
    pub file_names: Option<String>,
}

impl ColumnPlanner<'_> {
    pub fn plan(
        &self,
        name: String,
        profile: &ColumnProfile,
        declared: Option<ColumnKind>,
    ) -> Result<ColumnPlan, DataError> {
        let forced = self.options.types.get(&name).copied();
        let is_asked_for = forced == Some(ColumnKind::Image)
            || (forced.is_none() && self.file_names.as_ref() == Some(&name));
        let has_bytes =
            profile.has_encoded_images && matches!(forced, None | Some(ColumnKind::Image));

        // A folder of images has a column with their names as well.
        let has_files = profile.names_image_file
            && profile.has_image_names()
            && self.source.format() != Format::Images;
        let is_embedded = self.options.embedded.contains(&name)
            && forced.map_or(has_files, |kind| kind == ColumnKind::Image);
        if has_bytes
            || is_embedded
            || declared == Some(ColumnKind::Image)
            || (profile.has_image_names() && is_asked_for)
        {
            return Ok(self.plan_encoded(name));
        }

        let are_lists = forced.is_none() && profile.kind() == ColumnKind::Image;
        // A prompt may be a list of messages. The arrays of a database are texts.
        let are_messages = profile.lists > 0 && !self.options.lists.contains(&name);
        if self.options.keeps_texts(&name) && !are_lists && !are_messages {
            return Ok(self.plan_texts(name, profile, forced));
        }

        let mut number_format = NumberFormat::Number(match self.source.reading().decimal {
            Some(given) => given,
            None => profile.decimal().unwrap_or(self.decimal),
        });
        let is_for_images = self.options.image.as_ref() == Some(&name);

        let found = match declared {
            Some(ColumnKind::Numeric) if profile.first_rounded.is_some() => ColumnKind::Categorical,
            Some(kind) => kind,
            None if is_for_images && profile.first_list.is_some() => ColumnKind::Image,
            None => profile.kind(),
        };
        let mut kind = forced.unwrap_or(found);
        let can_be_date = matches!(forced, None | Some(ColumnKind::Numeric));
        let mut is_ambiguous = false;

        // If the column has to be numeric, the error is then about the first text that is no date.
        if can_be_date
            && (profile.has_only_dates() || (forced.is_some() && profile.has_mostly_dates()))
            && let Some((format, both_possible)) =
                profile.dates.choose(self.source.reading().day_first)
        {
            kind = ColumnKind::Numeric;
            number_format = NumberFormat::Date(format);
            is_ambiguous = both_possible;
        }

        if forced.is_none() && kind == ColumnKind::Categorical {
            if let Some(mistake) = self.mistaken_date(&name, profile) {
                return Err(mistake);
            }
            kind = match self.probable_mistake(&name, profile) {
                Some(_) if self.source.log().skips_rows() => ColumnKind::Numeric,
                Some(mistake) => return Err(mistake),
                None if profile.is_prose() => ColumnKind::Text,
                None => kind,
            };
        }

        let mut plan = ColumnPlan::new(name, kind, number_format, self.nulls.clone());
        plan.forced = forced.is_some();
        plan.dates = match number_format {
            NumberFormat::Date(format) => !format.is_time(),
            NumberFormat::Number(_) => kind == ColumnKind::Numeric && profile.has_stored_dates,
        };
        let is_label = self.options.label.as_ref() == Some(&plan.name);
        if is_label && kind == ColumnKind::Categorical && *plan.nulls == NullValues::default() {
            plan.nulls = Arc::new(NullValues::new(Some(Vec::new()))); // a class may be called None
        }

        if kind == ColumnKind::Image {
            image::set_image_size(
                &mut plan,
                profile.first_list.as_ref(),
                self.source.first_file(),
            )?;
        }

        self.add_notices(&plan, profile, is_ambiguous);
        Ok(plan)
    }

    fn plan_encoded(&self, name: String) -> ColumnPlan {
        let format = NumberFormat::Number(self.decimal);
        ColumnPlan {
            width: ENCODED,
            ..ColumnPlan::new(name, ColumnKind::Image, format, self.nulls.clone())
        }
    }

    /// The plan for a column that contains texts, whatever they look like.
    fn plan_texts(
        &self,
        name: String,
        profile: &ColumnProfile,
        forced: Option<ColumnKind>,
    ) -> ColumnPlan {
        let are_numbers = profile.values > 0 && profile.kind() == ColumnKind::Numeric;
        if forced.is_none()
            && ((are_numbers && !profile.has_leading_zeros) || profile.has_only_dates())
        {
            let text = format!(
                "read as categories, since the source stores its values as text; to read numbers or dates, {}",
                set_type(&name, "numeric")
            );
            self.source.log().note(Notice::column(&name, text));
        }

        if self.options.lists.contains(&name) && profile.values > 0 {
            let text = match profile.kind() {
                ColumnKind::Image => format!(
                    "read as categories, like the previous version; to read lists of numbers, {}",
                    set_type(&name, "image")
                ),
                _ => "read as categories, since its lists differ in length or lack numbers"
                    .to_owned(),
            };
            self.source.log().note(Notice::column(&name, text));
        }

        let null_values = self.options.reading.null_values.clone();
        let nulls = Arc::new(NullValues::new(Some(null_values.unwrap_or_default())));
        let kind = match forced {
            Some(kind) => kind,
            None if profile.is_prose() => ColumnKind::Text,
            None => ColumnKind::Categorical,
        };
        ColumnPlan {
            forced: forced.is_some(),
            ..ColumnPlan::new(name, kind, NumberFormat::Number(self.decimal), nulls)
        }
    }

    /// The error for a column that is probably numeric, because it has only a few other values.
    fn probable_mistake(&self, name: &str, profile: &ColumnProfile) -> Option<DataError> {
        let (example, what) = match &profile.first_rounded {
            Some(number) => (number, "is too large for an exact number"),
            None => (profile.first_non_number.as_ref()?, "is not a number"),
        };
        let numbers = profile.number_count();
        let others = profile.values - numbers;
        let is_mistake = others > 0 && numbers >= NUMBERS_PER_TEXT * others;
        if !is_mistake || !self.options.uses(name) {
            return None;
        }
        let problem = format!(
            "{:?} {what}, but {numbers} of {} values are numbers: correct the cell, {}, or {}",
            example.text,
            profile.values,
            set_nulls(&example.text, &self.null_texts),
            set_type(name, "categorical")
        );
        Some(example.error(name, problem))
    }

    /// The error for one of a few other values among dates, if the user needs the dates.
    fn mistaken_date(&self, name: &str, profile: &ColumnProfile) -> Option<DataError> {
        let example = profile.first_non_date.as_ref()?;
        let dates = &profile.dates;
        let text = example.text.trim();
        // A word, such as `never`, may be meant as a category.
        let is_impossible = self.options.refuses_impossible_dates
            && self.options.uses(name)
            && text.contains(|c: char| c.is_ascii_digit());
        let is_needed = is_impossible || self.options.dates.iter().any(|date| date == name);
        // A split by time also takes dates that differ in their separators.
        let is_no_date = matches!(date_order([text].into_iter()), Err(DateError::NoDate(_)));
        let are_few = dates.dates >= NUMBERS_PER_TEXT * dates.others;
        let first = dates.first.as_ref()?;
        (is_needed && is_no_date && are_few).then(|| {
            let problem = format!(
                "{text:?} is not a date like {first:?}, but {} of {} values are: correct the cell, or empty it",
                dates.dates, profile.values
            );
            example.error(name, problem)
        })
    }

    /// Adds notices of what was assumed about a column, with examples.
    fn add_notices(&self, plan: &ColumnPlan, profile: &ColumnProfile, is_ambiguous: bool) {
        let note = |text: String| {
            let notice = Notice::column(&plan.name, text);
            self.source.log().note(notice);
        };
        let is_text = |example: &&CellExample| !example.text.is_empty();

        match (
            plan.kind,
            plan.number_format,
            profile.first_non_number.as_ref().filter(is_text),
        ) {
            (ColumnKind::Numeric, NumberFormat::Date(format), Some(example))
                if format.is_time() =>
            {
                note(format!(
                    "times such as {:?} are read as seconds",
                    example.text
                ));
            }
            (ColumnKind::Numeric, NumberFormat::Date(format), Some(example)) => {
                let hint = if is_ambiguous {
                    "; set data.day_first: true if the day comes first"
                } else {
                    ""
                };
                note(format!(
                    "dates such as {:?} are read as {}, in seconds since 1970{hint}",
                    example.text,
                    format.name()
                ));
                if let Some((shifted, local)) = profile
                    .dates
                    .shifted
                    .as_ref()
                    .zip(profile.dates.local.as_ref())
                {
                    note(format!(
                        "times such as {shifted:?} have an offset, but those such as {local:?} have none and count as UTC; if these are local times, add theirs"
                    ));
                }
                if let Some(time) = &profile.dates.shifted
                    && !self.options.reading.offsets.contains(&plan.name)
                {
                    note(format!(
                        "times such as {time:?} are converted to UTC, so new rows for a model need their offsets, too; a spec that names the column in data.offsets checks that"
                    ));
                }
            }
            (ColumnKind::Numeric, NumberFormat::Number(decimal), _) => {
                if let Some(example) = &profile.formatted_number
                    && let Some(number) = parse(example, decimal)
                {
                    let value = crate::number::text(number.value);
                    note(format!("numbers such as {example:?} are read as {value}"));
                }
                if profile.has_leading_zeros && !plan.forced {
                    note(format!(
                        "read as numbers without leading zeros; to keep the zeros, {}",
                        set_type(&plan.name, "categorical")
                    ));
                }
            }
            (ColumnKind::Categorical, _, Some(example)) if !plan.forced => {
                let numbers = profile.number_count();
                let digit_text = profile
                    .digit_text
                    .as_ref()
                    .filter(|_| 2 * (numbers + profile.digit_text_count) >= profile.values);
                if let Some(number) = &profile.first_rounded {
                    note(format!(
                        "read as categories, since {} is too large for an exact number",
                        number.text
                    ));
                } else if numbers > 0 && 2 * numbers >= profile.values {
                    note(format!(
                        "read as categories, since {:?} ({}) is not a number; if it is a missing value, {}",
                        example.text,
                        example.position_text(),
                        set_nulls(&example.text, &self.null_texts)
                    ));
                } else if let Some(non_date) = &profile.first_non_date
                    && let Some(date) = &profile.dates.first
                    && profile.dates.dates >= profile.dates.others
                {
                    note(format!(
                        "read as categories, since {:?} ({}) is not a date like {date:?}",
                        non_date.text,
                        non_date.position_text()
                    ));
                } else if let Some(number) = digit_text
                    .filter(|text| parse(&text.text, Decimal::Point).is_some_and(|n| !n.is_code))
                {
                    note(format!(
                        "read as categories, since the file stores its numbers as text, such as {}; to read them as numbers, {}",
                        number.text,
                        set_type(&plan.name, "numeric")
                    ));
                } else if let Some(text) = digit_text {
                    note(format!(
                        "read as categories, since {:?} ({}) is not a number",
                        text.text,
                        text.position_text()
                    ));
                } else if profile.mixed_units {
                    note("read as categories, since its numbers have different units".to_owned());
                }
            }
            (ColumnKind::Text, _, _) if profile.has_objects => {
                note("objects are read as text".to_owned());
            }
            // A language model reads these lists as they are.
            (ColumnKind::Text, _, _) if [MESSAGES, TOOLS].contains(&plan.name.as_str()) => {}
            (ColumnKind::Text, _, _) if profile.lists > 0 => {
                note("lists of different lengths or of texts are read as text".to_owned());
            }
            _ => {}
        }

        let numeric_null = profile.numeric_null_text.as_ref();
        let null = match plan.kind {
            ColumnKind::Numeric => profile.null_text.as_ref().or(numeric_null),
            _ => profile.null_text.as_ref(),
        };
        if let Some(null) =
            null.filter(|null| plan.nulls.classify(null) != crate::nulls::Missing::No)
        {
            note(format!("{null:?} is read as a missing value"));
        }
    }
}
