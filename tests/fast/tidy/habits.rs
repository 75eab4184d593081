//! Finds habits that make Rust hard to read, and that Clippy misses. Tokens are read, so macros and
//! code behind features count too.

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};

use super::tree::{SourceFile, files};
use super::{assert_clean, assert_one};

const SEVERAL_BINDINGS: &str = "give each binding or assignment a statement of its own";
const TUPLE_PARAMETER: &str = "use named parameters or a struct";
const BOOL_MATCH: &str = "use `if` for a bool";
const FROM_ITER: &str = "end the chain with `collect`";

const COLLECTIONS: [&str; 6] = [
    "Vec", "String", "BTreeSet", "BTreeMap", "HashSet", "HashMap",
];

fn check_habits(file: &SourceFile) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut streams: Vec<TokenStream> = vec![file.text.parse().unwrap()];
    while let Some(stream) = streams.pop() {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        for (at, token) in tokens.iter().enumerate() {
            if let TokenTree::Group(group) = token {
                streams.push(group.stream());
            }
            let (before, rest) = tokens.split_at(at);
            if let Some(advice) = advice_at(before, rest) {
                let code: TokenStream = rest.iter().take(5).cloned().collect();
                let code = code.to_string();
                wrong.push(format!("{}: {advice}: {code:.80}", file.path));
            }
        }
    }
    wrong
}

/// What to write instead, if a habit begins with the first token of `rest`.
fn advice_at(before: &[TokenTree], rest: &[TokenTree]) -> Option<&'static str> {
    let is_collection = |name| COLLECTIONS.iter().any(|known| is_word(name, known));
    let is_bool = |value| is_word(value, "true") || is_word(value, "false");
    let begins_arm = before
        .last()
        .is_none_or(|last| is_sign(last, ',') || is_group(last, Delimiter::Brace));
    match rest {
        [names, after @ ..] if is_tuple(names) && packs_statements(before, after) => {
            Some(SEVERAL_BINDINGS)
        }
        [keyword, after @ ..] if is_word(keyword, "fn") && hides_parameters(after) => {
            Some(TUPLE_PARAMETER)
        }
        [value, equals, arrow, ..]
            if begins_arm && is_bool(value) && is_sign(equals, '=') && is_sign(arrow, '>') =>
        {
            Some(BOOL_MATCH)
        }
        [value, guard, ..] if begins_arm && is_bool(value) && is_word(guard, "if") => {
            Some(BOOL_MATCH)
        }
        [name, _, _, function, ..] if is_collection(name) && is_word(function, "from_iter") => {
            Some(FROM_ITER)
        }
        _ => None,
    }
}

/// Whether the tuple between these tokens gets its values from another tuple. `if let` and
/// `let … else` test a pattern, and do not count.
fn packs_statements(before: &[TokenTree], after: &[TokenTree]) -> bool {
    let is_equals = |token: &TokenTree| matches!(token, TokenTree::Punct(sign) if sign.as_char() == '=' && sign.spacing() == Spacing::Alone);
    // `call(a, b) = …` assigns to the result of the call.
    let is_call = matches!(before.last(), Some(TokenTree::Ident(name)) if name != "let");
    let is_type = before.last().is_some_and(|last| is_sign(last, ':'));
    let after = match after {
        [colon, types, after @ ..] if is_sign(colon, ':') && is_tuple(types) => after,
        _ => after,
    };
    let [equals, values, end @ ..] = after else {
        return false;
    };
    let is_whole_value = end
        .first()
        .is_none_or(|next| is_sign(next, ';') || is_sign(next, ','));
    let is_packed = (is_tuple(values) && is_whole_value) || is_word(values, "Default");
    !is_call && !is_type && is_equals(equals) && is_packed
}

/// Whether the signature after `fn` takes a tuple apart beside other parameters. An only parameter
/// may be a tuple, as `map` needs it.
fn hides_parameters(signature: &[TokenTree]) -> bool {
    let mut head = signature
        .iter()
        .take_while(|token| !is_sign(token, ';') && !is_group(token, Delimiter::Brace));
    head.any(|token| {
        let TokenTree::Group(list) = token else {
            return false;
        };
        let list: Vec<TokenTree> = list.stream().into_iter().collect();
        let parameters: Vec<_> = list
            .split(|token| is_sign(token, ','))
            .filter(|tokens| !tokens.is_empty())
            .collect();
        let is_pattern = |tokens: &&[TokenTree]| match tokens {
            [names, colon, types] => is_tuple(names) && is_sign(colon, ':') && is_tuple(types),
            _ => false,
        };
        parameters.len() > 1 && parameters.iter().any(is_pattern)
    })
}

fn is_tuple(token: &TokenTree) -> bool {
    let TokenTree::Group(group) = token else {
        return false;
    };
    group.delimiter() == Delimiter::Parenthesis
        && group.stream().into_iter().any(|inner| is_sign(&inner, ','))
}

fn is_group(token: &TokenTree, delimiter: Delimiter) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == delimiter)
}

fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(name) if name == word)
}

fn is_sign(token: &TokenTree, expected: char) -> bool {
    matches!(token, TokenTree::Punct(sign) if sign.as_char() == expected)
}

#[test]
fn the_code_is_ordinary_rust() {
    let files = files();
    let sources = files.iter().filter(|file| file.is_rust());
    assert_clean(sources.flat_map(check_habits).collect());
}

#[test]
fn each_habit_is_found() {
    for (code, advice) in [
        ("let (a, mut b) = (x, y);", SEVERAL_BINDINGS),
        ("let (a, b): (u8, u8) = (x, y);", SEVERAL_BINDINGS),
        ("let (a, b) = Default::default();", SEVERAL_BINDINGS),
        ("f(); (self.a, *b) = (x, y);", SEVERAL_BINDINGS),
        ("select! { _ = x => (a, b) = (1, 2), }", SEVERAL_BINDINGS),
        ("fn f<T>(&self, (a, b): (T, u8)) {}", TUPLE_PARAMETER),
        ("match a { true if b => 1, _ => 2 }", BOOL_MATCH),
        ("match a { _ if b => {} false => 1, _ => 2 }", BOOL_MATCH),
        ("Vec::from_iter(option)", FROM_ITER),
    ] {
        let wrong = check_habits(&SourceFile::new("a.rs", code));
        assert_one(&wrong, &["a.rs", advice]);
    }
}

#[test]
fn ordinary_uses_of_tuples_and_bools_are_allowed() {
    for code in [
        "let (a, b) = text.split_at(1);",
        "let (a, b) = (x, y).max(other);",
        "let pair: (u8, u8) = (1, 2);",
        "*cell(x, y) = (1, 2);",
        "if let (Some(a), Some(b)) = (x, y) {}",
        "let (Some(a), Some(b)) = (x, y) else { return };",
        "let is_same = (a, b) == (x, y);",
        "match (a, b) { (true, _) => (1, 2), _ if c == true => (3, 4) }",
        "fn from((a, b): (u8, u8)) {}",
        "proptest! { fn f(seed: u64, (a, b) in (0..9, 0..9)) {} }",
        "// let (a, b) = (x, y);",
    ] {
        assert_clean(check_habits(&SourceFile::new("a.rs", code)));
    }
}
