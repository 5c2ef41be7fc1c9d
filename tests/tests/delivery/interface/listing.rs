//! The interface of a build as sorted lines of text.

use std::collections::BTreeSet;
use std::path::Path;

const REQUIRES: &str = " requires ";

#[derive(Default)]
pub struct Listing(BTreeSet<String>);

impl Listing {
    /// Reads a listing, without its empty lines and comments.
    pub fn read(path: &Path) -> Listing {
        let text =
            std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let lines = text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        Listing(lines.map(str::to_owned).collect())
    }

    pub fn write(&self, path: &Path) {
        let text = Vec::from_iter(self.lines()).join("\n") + "\n";
        std::fs::write(path, text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }

    pub fn add(&mut self, line: String) {
        self.0.insert(line);
    }

    /// Records that users of an item must give an input. Unlike other lines, this one may vanish but not appear.
    pub fn require(&mut self, item: &str, input: &str) {
        self.add(format!("{item}{REQUIRES}{input}"));
    }

    /// Returns the released lines that are missing here, and the new requirements of released items.
    pub fn breaks<'a>(&'a self, released: &'a Listing) -> impl Iterator<Item = &'a str> {
        let missing = released
            .lines()
            .filter(|line| !line.contains(REQUIRES) && !self.offers(line));
        missing.chain(self.lines().filter(|line| {
            line.split_once(REQUIRES)
                .is_some_and(|(item, _)| released.offers(item) && !released.offers(line))
        }))
    }

    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Whether the listing has this line. `ITEM: TYPE` also offers `ITEM`, because a JSON null has no type.
    pub fn offers(&self, wanted: &str) -> bool {
        let typed = format!("{wanted}: ");
        self.0.contains(wanted) || self.lines().any(|line| line.starts_with(&typed))
    }
}

#[test]
fn a_renamed_or_retyped_item_is_not_offered() {
    let mut listing = Listing::default();
    listing.add("json volume show .base_lsn: number".to_owned());
    assert!(listing.offers("json volume show .base_lsn: number"));
    assert!(listing.offers("json volume show .base_lsn"));
    assert!(!listing.offers("json volume show .base_lsn: string"));
    assert!(!listing.offers("json volume show .base"));
}
