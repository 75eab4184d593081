//! Parses a spec into a tree of nodes with positions. Knows YAML, but no fields.
//!
//! Supports the necessary part of YAML 1.2: one document, no tags or directives. JSON
//! is also valid YAML. [`Syntax::Lenient`] accepts more.

mod changes;
mod lenient;

use std::collections::BTreeMap;

use serde_saphyr::granit_parser::{Event, Options, Parser, ScalarStyle, Span};

use super::problem::{Pos, Problem, may_have_secret};

/// Maximum size of a spec.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// Maximum nesting of lists and maps.
pub const DEPTH_MAX: usize = 32;
/// Maximum number of nodes, after expanding aliases.
pub const NODES_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Syntax {
    /// That of sweeps.
    Strict,
    /// That of the other kinds of file, with directives, tags, and the scalars of YAML 1.1.
    Lenient {
        /// Whether a tag stands for a key: `!key value` is then `{ key: value }`.
        is_key: fn(&str) -> bool,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) at: Pos,
    pub(super) content: Content,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Content {
    Scalar(Scalar, /** as written */ String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) at: Pos,
    pub(super) value: Node,
}

/// A scalar in YAML's core schema. Integers that do not fit into an `i64` become real numbers.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Scalar {
    Null,
    Bool(bool),
    Int(i64),
    Real(f64),
    Text(String),
}

impl Node {
    pub(super) fn entries(&self) -> &[Entry] {
        match &self.content {
            Content::Map(entries) => entries,
            _ => &[],
        }
    }

    /// Returns the items of a list, and none for anything else.
    pub(super) fn items(&self) -> &[Node] {
        match &self.content {
            Content::List(items) => items,
            _ => &[],
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Entry> {
        self.entries().iter().find(|entry| entry.key == key)
    }

    /// The node at a dotted path of simple keys.
    pub(super) fn find(&self, path: &str) -> Option<&Node> {
        path.split('.')
            .try_fold(self, |node, key| node.get(key).map(|entry| &entry.value))
    }

    /// Position of a path, or of its longest existing part.
    pub(super) fn position_of(&self, path: &str) -> Pos {
        let mut at = self.at;
        let mut node = self;
        for key in path.split('.') {
            let Some(entry) = node.get(key.split('[').next().unwrap_or(key)) else {
                break;
            };
            let is_scalar = matches!(entry.value.content, Content::Scalar(..));
            at = if is_scalar { entry.value.at } else { entry.at };
            node = &entry.value;
        }
        at
    }

    /// A scalar as it is written.
    pub(super) fn word(&self) -> Option<&str> {
        match &self.content {
            Content::Scalar(_, raw) => Some(raw),
            _ => None,
        }
    }

    /// Returns the scalar at `path`, as it was written.
    pub(super) fn word_at(&self, path: &str) -> Option<&str> {
        self.find(path)?.word()
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self.content, Content::Scalar(Scalar::Null, _))
    }

    /// Describes the node in a message.
    pub(super) fn describe(&self) -> String {
        match &self.content {
            Content::Scalar(scalar, _) => scalar.describe(),
            Content::List(_) => "a list".into(),
            Content::Map(_) => "a map".into(),
        }
    }
}

impl Scalar {
    /// Describes the scalar in a message.
    pub(super) fn describe(&self) -> String {
        match self {
            Scalar::Null => "nothing".into(),
            Scalar::Bool(value) => value.to_string(),
            Scalar::Int(value) => value.to_string(),
            Scalar::Real(value) => format!("{value:?}"),
            Scalar::Text(value) => {
                let mut short: String = value.chars().take(40).collect();
                if let Some(at) = short.find("://").filter(|_| may_have_secret(value)) {
                    short.truncate(at + "://".len());
                }
                let more = if short.len() < value.len() { "..." } else { "" };
                format!("{:?}", format!("{short}{more}"))
            }
        }
    }

    /// Parses a plain scalar.
    fn plain(text: &str) -> Scalar {
        match text {
            "" | "~" | "null" | "Null" | "NULL" => return Scalar::Null,
            "true" | "True" | "TRUE" => return Scalar::Bool(true),
            "false" | "False" | "FALSE" => return Scalar::Bool(false),
            ".nan" | ".NaN" | ".NAN" => return Scalar::Real(f64::NAN),
            _ => {}
        }

        let (sign, digits) = match text.strip_prefix('-') {
            Some(rest) => ("-", rest),
            None => ("", text.strip_prefix('+').unwrap_or(text)),
        };
        if matches!(digits, ".inf" | ".Inf" | ".INF") {
            let infinity = if sign == "-" {
                f64::NEG_INFINITY
            } else {
                f64::INFINITY
            };
            return Scalar::Real(infinity);
        }

        for (prefix, radix) in [("0x", 16), ("0o", 8)] {
            let value = text
                .strip_prefix(prefix)
                .and_then(|t| i64::from_str_radix(t, radix).ok());
            if let Some(value) = value {
                return Scalar::Int(value);
            }
        }

        // Rust also parses words such as "inf" and "nan", which are texts in YAML.
        let starts_like_number = digits.starts_with(|c: char| c.is_ascii_digit() || c == '.');
        let has_only_number_chars = digits
            .bytes()
            .all(|b| b.is_ascii_digit() || b".eE+-".contains(&b));
        if !starts_like_number || !has_only_number_chars {
            return Scalar::Text(text.to_owned());
        }

        let number = format!("{sign}{digits}");
        match (number.parse::<i64>(), number.parse::<f64>()) {
            (Ok(value), _) => Scalar::Int(value),
            (_, Ok(value)) => Scalar::Real(value),
            _ => Scalar::Text(text.to_owned()),
        }
    }
}

/// Parses the text of a spec.
///
/// # Errors
/// Syntax errors with their positions, and all duplicate keys.
pub(super) fn parse(text: &[u8]) -> Result<Node, Vec<Problem>> {
    parse_with(Syntax::Strict, text, "")
}

/// - `hint`: added to the message if the text is not YAML.
///
/// # Errors
/// As [`parse`].
pub(super) fn parse_with(syntax: Syntax, text: &[u8], hint: &str) -> Result<Node, Vec<Problem>> {
    let start = Pos { line: 1, column: 1 };
    let fail = |at, message: String| Err(vec![Problem::new(at, "", message)]);
    if text.len() > TEXT_BYTES_MAX {
        return fail(
            start,
            format!("the file has more than {TEXT_BYTES_MAX} bytes, so it is probably not a spec"),
        );
    }

    let text = match std::str::from_utf8(text) {
        Ok(text) => text,
        Err(error) => {
            let valid = String::from_utf8_lossy(&text[..error.valid_up_to()]);
            return fail(
                end_of(&valid),
                "not UTF-8 from here on: save the file as UTF-8".into(),
            );
        }
    };

    if let Some(index) = text.find('\0') {
        return fail(
            end_of(&text[..index]),
            "a NUL byte: this is not a text file".into(),
        );
    }

    // A pipeline whose other steps are commented out has empty documents beside its only spec.
    let documents = super::split_documents(text.as_bytes());
    let text = match &documents[..] {
        [only] => std::str::from_utf8(only).unwrap_or(text),
        _ => text,
    };

    let mut builder = Builder::default();
    let mut options = Options::default();
    options.disallow_directives = matches!(syntax, Syntax::Strict);
    options.set_emit_comments(false);

    for event in Parser::new_from_str_with_options(text, options) {
        let done = match event {
            Ok((event, span)) => match syntax {
                Syntax::Strict => builder.add(event, span),
                Syntax::Lenient { is_key } => builder.add_leniently(event, span, is_key),
            },
            Err(error) => {
                let mark = error.marker();
                let at = position(mark.line(), mark.col());
                builder.problems.extend(find_odd_space(text, mark.line()));
                Err(Problem::new(
                    at,
                    "",
                    format!("not YAML: {}{hint}", error.info()),
                ))
            }
        };
        if let Err(problem) = done {
            builder.problems.push(problem);
            return Err(builder.problems);
        }
    }

    match builder.root {
        _ if !builder.problems.is_empty() => Err(builder.problems),
        Some(root) => Ok(root),
        None => fail(start, "the file is empty".into()),
    }
}

/// Finds a space such as the no-break space of a web page where YAML needs an ordinary space: in
/// the indentation, after a list's dash, or after a key. The parser fails only in a later line.
fn find_odd_space(text: &str, last_line: usize) -> Option<Problem> {
    (1..=last_line).zip(text.lines()).find_map(|(number, line)| {
        let (index, space) = line
            .char_indices()
            .find(|(_, c)| c.is_whitespace() && !c.is_ascii())?;
        let before = &line[..index];
        let rest = before.trim_start_matches([' ', '-']);
        let is_after_key = rest.ends_with(':') && !rest.contains([' ', '#']);
        let message = format!(
            "this space is U+{:04X}, which YAML reads as a letter; replace it with an ordinary space",
            u32::from(space)
        );
        let at = position(number, before.chars().count());
        (rest.is_empty() || is_after_key).then(|| Problem::new(at, "", message))
    })
}

fn position(line: usize, column_from_0: usize) -> Pos {
    Pos {
        line: u32::try_from(line).unwrap_or(u32::MAX),
        column: u32::try_from(column_from_0 + 1).unwrap_or(u32::MAX),
    }
}

/// The position after a text.
fn end_of(text: &str) -> Pos {
    let line = text.matches('\n').count();
    let last = text.rsplit('\n').next().unwrap_or(text);
    position(line + 1, last.chars().count())
}

/// A list or map that is being read.
struct Unfinished {
    at: Pos,
    anchor: usize,
    nodes_before: usize,
    content: PartialContent,
    /// The key for which its tag stands.
    key: Option<String>,
}

enum PartialContent {
    List(Vec<Node>),
    /// With a key whose value follows.
    Map(Vec<Entry>, Option<(String, Pos)>),
}

#[derive(Default)]
struct Builder {
    /// From the outermost to the innermost.
    unfinished: Vec<Unfinished>,
    root: Option<Node>,
    nodes: usize,
    /// Nodes with an anchor, by its number, and how many nodes they contain.
    anchors: BTreeMap<usize, (Node, usize)>,
    problems: Vec<Problem>,
}

impl Builder {
    fn add(&mut self, event: Event<'_>, span: Span) -> Result<(), Problem> {
        let at = position(span.start.line(), span.start.col());
        match event {
            Event::DocumentStart { .. } if self.root.is_some() => Err(Problem::new(
                at,
                "",
                "a second document; a file can only have one spec",
            )),
            event if event.tag().is_some() => {
                let at = span
                    .tag_start
                    .map_or(at, |mark| position(mark.line(), mark.col()));
                Err(Problem::new(at, "", "YAML tags (!...) are not supported"))
            }
            Event::Scalar {
                value,
                style,
                anchor_id,
                ..
            } => {
                let raw = value.into_owned();
                let scalar = match style {
                    ScalarStyle::Plain { .. } => Scalar::plain(&raw),
                    _ => Scalar::Text(raw.clone()),
                };
                self.count(at, 1)?;
                let node = Node {
                    at,
                    content: Content::Scalar(scalar, raw),
                };
                self.finish(node, anchor_id, 1)
            }
            Event::SequenceStart { anchor_id, .. } => {
                self.push(at, anchor_id, PartialContent::List(Vec::new()))
            }
            Event::MappingStart { anchor_id, .. } => {
                self.push(at, anchor_id, PartialContent::Map(Vec::new(), None))
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.pop(),
            Event::Alias { anchor_id, .. } => {
                let Some((node, size)) = self.anchors.get(&anchor_id) else {
                    return Err(Problem::new(at, "", "an alias inside its own anchor"));
                };
                let node = node.clone();
                let size = *size;
                self.count(at, size)?;
                if self.unfinished.len() + depth(&node) > DEPTH_MAX {
                    return Err(too_deep(at));
                }
                self.finish(node, 0, size)
            }
            _ => Ok(()),
        }
    }

    fn count(&mut self, at: Pos, nodes: usize) -> Result<(), Problem> {
        self.nodes += nodes;
        if self.nodes <= NODES_MAX {
            return Ok(());
        }
        let message = format!("more than {NODES_MAX} values, with aliases expanded");
        Err(Problem::new(at, "", message))
    }

    fn push(&mut self, at: Pos, anchor: usize, content: PartialContent) -> Result<(), Problem> {
        let nodes_before = self.nodes;
        self.count(at, 1)?;
        if self.unfinished.len() == DEPTH_MAX {
            return Err(too_deep(at));
        }
        self.unfinished.push(Unfinished {
            at,
            anchor,
            nodes_before,
            content,
            key: None,
        });
        Ok(())
    }

    fn pop(&mut self) -> Result<(), Problem> {
        let Some(Unfinished {
            at,
            anchor,
            nodes_before,
            content,
            key,
        }) = self.unfinished.pop()
        else {
            return Ok(());
        };
        let content = match content {
            PartialContent::List(items) => Content::List(items),
            PartialContent::Map(entries, _) => Content::Map(lenient::merge(entries)),
        };
        self.finish(
            Node { at, content }.below(key),
            anchor,
            self.nodes - nodes_before,
        )
    }

    /// Adds a complete node to its parent.
    fn finish(&mut self, node: Node, anchor: usize, size: usize) -> Result<(), Problem> {
        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), size));
        }
        match self.unfinished.last_mut().map(|parent| &mut parent.content) {
            None => self.root = Some(node),
            Some(PartialContent::List(items)) => items.push(node),
            Some(PartialContent::Map(entries, pending_key)) => match pending_key.take() {
                None => match node.content {
                    Content::Scalar(_, raw) => *pending_key = Some((raw, node.at)),
                    _ => return Err(Problem::new(node.at, "", "a key must be a single word")),
                },
                Some((key, at)) => match entries.iter().find(|entry| entry.key == key) {
                    Some(first) => {
                        let Pos { line, column } = first.at;
                        let message = format!("{key:?} is already set at {line}:{column}");
                        self.problems.push(Problem::new(at, "", message));
                    }
                    None => entries.push(Entry {
                        key,
                        at,
                        value: node,
                    }),
                },
            },
        }
        Ok(())
    }
}

fn too_deep(at: Pos) -> Problem {
    Problem::new(at, "", format!("nested deeper than {DEPTH_MAX} levels"))
}

/// Nesting of a node; at most [`DEPTH_MAX`].
fn depth(node: &Node) -> usize {
    match &node.content {
        Content::Scalar(..) => 0,
        Content::List(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Content::Map(entries) => 1 + entries.iter().map(|e| depth(&e.value)).max().unwrap_or(0),
    }
}
