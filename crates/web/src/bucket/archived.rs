//! Finds archived objects in the listings of S3. The library drops their storage class.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

const KEYS_MAX: usize = 5;
/// Objects of `GLACIER_IR` can be read at once.
const CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// The first keys of archived objects that a bucket has listed. Clones share the keys.
#[derive(Clone, Debug, Default)]
pub struct ArchivedKeys(Arc<Mutex<BTreeSet<String>>>);

impl ArchivedKeys {
    pub(super) fn add_listing(&self, xml: &str) {
        let archived = xml.split("<Contents>").filter(|object| {
            element(object, "<StorageClass>").is_some_and(|class| CLASSES.contains(&class))
        });
        let mut keys = self.0.lock();
        let room = KEYS_MAX - keys.len();
        keys.extend(
            archived
                .filter_map(|object| Some(element(object, "<Key>")?.replace("&amp;", "&")))
                .take(room),
        );
    }

    pub fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock()).into_iter().collect()
    }
}

fn element<'a>(xml: &'a str, tag: &str) -> Option<&'a str> {
    xml.split_once(tag)?.1.split('<').next()
}
