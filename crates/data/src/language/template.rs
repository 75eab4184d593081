//! Runs a model's chat template as transformers does. A template is a stranger's program, so its
//! steps and its output are limited.

use std::io;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Serde};
use minijinja::{Environment, Error, ErrorKind, Value, context};
use serde::Serialize;
use serde_json::ser::{Formatter, PrettyFormatter};

const NAME: &str = "chat template";
const STEPS_MAX: u64 = 10_000_000;
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// Some templates print today's date, which must not change the rows of a resumed trial. This is
/// the date that Llama 3 prints where it has no clock.
const TODAY: [(&str, &str); 5] = [
    ("%d", "26"),
    ("%b", "Jul"),
    ("%B", "July"),
    ("%m", "07"),
    ("%Y", "2024"),
];

pub(super) struct Template(Environment<'static>);

impl Template {
    /// - `variables`: the special tokens by their names.
    pub fn new<'a>(
        text: &str,
        variables: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<Template, String> {
        let invalid = |error: Error| format!("the chat template cannot be read: {error}");
        let mut environment = Environment::new();
        let syntax = SyntaxConfig::builder()
            .trim_blocks(true)
            .lstrip_blocks(true)
            .build();
        environment.set_syntax(syntax.map_err(invalid)?);
        environment.set_fuel(Some(STEPS_MAX));
        environment
            .set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
        environment.add_filter("tojson", to_json);
        environment.add_function("raise_exception", |text: String| -> Result<Value, Error> {
            Err(Error::new(ErrorKind::InvalidOperation, text))
        });
        environment.add_function("strftime_now", |format: String| {
            TODAY
                .iter()
                .fold(format, |text, (code, value)| text.replace(code, value))
        });
        for (name, token) in variables {
            environment.add_global(name.to_owned(), token.to_owned());
        }

        // These tags of transformers only mark the answers.
        let text = text
            .replace("endgeneration", "endif")
            .replace("{% generation", "{% if true")
            .replace("{%- generation", "{%- if true");
        environment
            .add_template_owned(NAME, text)
            .map_err(invalid)?;
        Ok(Template(environment))
    }

    /// - `asks`: whether the text ends with the start of an answer.
    pub fn render(
        &self,
        messages: &[serde_json::Value],
        tools: Option<&serde_json::Value>,
        asks: bool,
    ) -> Result<String, String> {
        let variables = context! {
            messages => Value::from(Serde(messages)),
            tools => Value::from(Serde(tools)),
            add_generation_prompt => asks,
        };
        let mut output = Limited(Vec::new());
        let rendered = self
            .0
            .get_template(NAME)
            .and_then(|template| template.render_captured_to(variables, &mut output));
        rendered.map_err(|error| format!("the chat template fails: {error}"))?;
        Ok(String::from_utf8_lossy(&output.0).into_owned())
    }
}

struct Limited(Vec<u8>);

impl io::Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > OUTPUT_BYTES_MAX {
            return Err(io::Error::other("it writes more than 64 MiB"));
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Python's `json.dumps`. The library's filter escapes for HTML, which would give other tokens.
#[allow(clippy::needless_pass_by_value)] // the library passes them so
fn to_json(value: Value, options: Kwargs) -> Result<String, Error> {
    fn write(value: &Value, formatter: impl Formatter) -> Result<String, Error> {
        let mut text = Vec::new();
        let written = value.serialize(&mut serde_json::Serializer::with_formatter(
            &mut text, formatter,
        ));
        written.map_err(|error| Error::new(ErrorKind::InvalidOperation, error.to_string()))?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
    match options.get::<Option<u8>>("indent")? {
        Some(indent) => write(
            &value,
            PrettyFormatter::with_indent(&vec![b' '; indent.into()]),
        ),
        None => write(&value, WithBlanks),
    }
}

struct WithBlanks;

impl Formatter for WithBlanks {
    fn begin_array_value<W: io::Write + ?Sized>(
        &mut self,
        writer: &mut W,
        is_first: bool,
    ) -> io::Result<()> {
        writer.write_all(if is_first { b"" } else { b", " })
    }

    fn begin_object_key<W: io::Write + ?Sized>(
        &mut self,
        writer: &mut W,
        is_first: bool,
    ) -> io::Result<()> {
        self.begin_array_value(writer, is_first)
    }

    fn begin_object_value<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(b": ")
    }
}
