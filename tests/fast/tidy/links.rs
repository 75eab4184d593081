//! Checks links in documents to files of the repository and to their headings, and the pages that
//! other files name.

use std::path::Path;

use super::tree::{SourceFile, files, root};
use super::{assert_clean, assert_one};

/// Finds links `[..](path#anchor)` to files or headings that do not exist. Links with a scheme are
/// not checked.
fn check_links(files: &[SourceFile], exists: &dyn Fn(&Path) -> bool) -> Vec<String> {
    let mut wrong = Vec::new();
    for file in files.iter().filter(|f| f.path.ends_with(".md")) {
        for link in file.text.split("](").skip(1) {
            let link = link.split(')').next().unwrap_or_default();
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = resolve(&file.path, path);
            let page = files.iter().find(|f| f.path == target);
            let has_anchor = |page: &SourceFile| anchors(&page.text).iter().any(|a| a == anchor);
            let is_right = match anchor {
                "" => exists(Path::new(&target)),
                _ => page.is_some_and(has_anchor),
            };
            if !is_right {
                wrong.push(format!("{}: {link} is not there", file.path));
            }
        }
    }
    wrong
}

/// The path from the root to what the page `from` calls `path`. An empty path is the page itself.
fn resolve(from: &str, path: &str) -> String {
    if path.is_empty() {
        return from.to_owned();
    }
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        if part == ".." && parts.last().is_some_and(|last| *last != "..") {
            parts.pop();
        } else if part != "." {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// The anchors of a page's headings, as GitHub makes them. A repeated heading has only that of its
/// first use.
fn anchors(text: &str) -> Vec<String> {
    let anchor = |line: &str| {
        let title = line.strip_prefix('#')?.trim_start_matches('#');
        let title = title.strip_prefix(' ')?.to_lowercase().replace(' ', "-");
        let is_kept = |c: &char| c.is_alphanumeric() || "-_".contains(*c);
        Some(title.chars().filter(is_kept).collect())
    };
    // Every other part is a block of code, where `#` begins a comment.
    let prose = text.split("```").step_by(2);
    prose.flat_map(str::lines).filter_map(anchor).collect()
}

/// Finds paths of pages, in comments, messages and examples, that do not exist.
fn check_named_pages(files: &[SourceFile]) -> Vec<String> {
    let mut wrong = Vec::new();
    let is_ours = |f: &&SourceFile| !f.path.starts_with("tests/fast/tidy/");
    for file in files.iter().filter(is_ours) {
        let ends_path = |c: char| !c.is_alphanumeric() && !"/.-_".contains(c);
        for word in file.text.split(ends_path).map(|w| w.trim_end_matches('.')) {
            let is_page = word.starts_with("docs/") && word.ends_with(".md");
            if is_page && !files.iter().any(|f| f.path == word) {
                wrong.push(format!("{}: {word} is not there", file.path));
            }
        }
    }
    wrong
}

#[test]
fn every_link_leads_somewhere() {
    let files = files();
    assert_clean(check_links(&files, &|path| root().join(path).exists()));
    assert_clean(check_named_pages(&files));
}

#[test]
fn a_dead_link_is_found() {
    let check = |link: &str| {
        let files = [
            SourceFile::new("docs/guides/a.md", &format!("# Here\n[a]({link})")),
            SourceFile::new("docs/b.md", "## The `model.json`\n```\n# comment\n```\n"),
        ];
        check_links(&files, &|path| path == Path::new("docs/b.md"))
    };
    let right = ["../b.md", "../b.md#the-modeljson", "#here", "https://x/y#z"];
    for link in right {
        assert_clean(check(link));
    }
    for link in ["b.md", "../b.md#here", "../b.md#comment", "#gone"] {
        assert_one(&check(link), &["docs/guides/a.md", link]);
    }
}

#[test]
fn a_moved_page_is_found() {
    let files = [
        SourceFile::new("docs/a.md", ""),
        SourceFile::new("a.rs", "// See docs/a.md, and docs/b.md."),
    ];
    assert_one(&check_named_pages(&files), &["a.rs", "docs/b.md"]);
}
