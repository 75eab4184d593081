//! The symbolic links among outputs. Only names are compared, so no link is ever followed on a
//! disk.

use std::collections::BTreeMap;

/// The target of each link, by the link's name among the artifacts.
pub type Links = BTreeMap<String, String>;

/// The most links that are followed for one path. A longer chain counts as a cycle.
const CHAIN_MAX: usize = 40;

/// The path to which the link `name` leads. Both `name` and the result are relative to the folder
/// of the outputs. `None` if the link may leave that folder.
pub fn link_target(name: &str, target: &str) -> Option<String> {
    let mut path: Vec<&str> = name.split('/').collect();
    path.pop();
    let mut has_descended = false;
    for part in target.split('/').filter(|part| !matches!(*part, "" | ".")) {
        match part {
            // The previous component may be another link, whose parent is elsewhere.
            ".." if has_descended => return None,
            ".." => _ = path.pop()?,
            _ => {
                has_descended = true;
                path.push(part);
            }
        }
    }
    (!target.starts_with('/')).then(|| path.join("/"))
}

/// Resolves all links in a path. `None` for a cycle, or for a link that leads out of the outputs.
pub fn follow_links(links: &Links, path: &str) -> Option<String> {
    let mut path = path.to_owned();
    for _ in 0..CHAIN_MAX {
        let mut ends = path
            .match_indices('/')
            .map(|(end, _)| end)
            .chain([path.len()]);
        let Some((name, target)) = ends.find_map(|end| links.get_key_value(&path[..end])) else {
            return Some(path);
        };
        let followed = link_target(name, target)? + &path[name.len()..];
        followed.trim_start_matches('/').clone_into(&mut path);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_followed_only_within_the_outputs() {
        let links = [
            ("latest", "./runs/2/"),
            ("runs/2/best", "../1/a.pt"),
            ("up", "../a"),
            ("root", "/a"),
            ("here", "."),
            ("sly", "here/../a"),
            ("loop", "loop"),
        ]
        .map(|(name, target)| (name.to_owned(), target.to_owned()))
        .into();
        assert_eq!(
            follow_links(&links, "here/latest/best").as_deref(),
            Some("runs/1/a.pt")
        );
        for path in ["up", "root", "sly", "loop"] {
            assert_eq!(follow_links(&links, path), None, "{path}");
        }
    }
}
