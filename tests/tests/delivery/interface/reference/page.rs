//! A page of Markdown, and its comparison with the file in the manual.

use deployment::workspace_root;

const REWRITE: &str = "PG_QUORUM_TEST_WRITE_REFERENCE=1 cargo xtask test interface";

pub struct Page {
    path: String,
    text: String,
}

impl Page {
    pub fn new(name: &str, title: &str, source: &str) -> Page {
        Page {
            path: format!("docs/reference/{name}.md"),
            text: format!("# {title}\n\nThis page is generated from {source} by `{REWRITE}`.\n"),
        }
    }

    /// The schemas from which the console's build makes its types.
    pub fn console_schemas(document: &serde_json::Value) -> Page {
        Page {
            path: "crates/supervisor/console/schemas.json".to_owned(),
            text: format!("{:#}\n", document["components"]["schemas"]),
        }
    }

    /// Adds a heading, a paragraph or another block of Markdown, unless it is empty.
    pub fn add(&mut self, block: impl AsRef<str>) {
        if !block.as_ref().is_empty() {
            self.text += &format!("\n{}\n", block.as_ref());
        }
    }

    /// Adds a table without its empty columns, unless it has no rows.
    pub fn table<const N: usize>(&mut self, head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
        let rows = Vec::from_iter(rows);
        let columns = Vec::from_iter((0..N).filter(|&column| rows.iter().any(|row| !row[column].is_empty())));
        let line = |row: &[String; N]| {
            let cells = columns
                .iter()
                .map(|&column| row[column].trim().replace('|', "\\|"));
            format!("| {} |", Vec::from_iter(cells).join(" | "))
        };
        if !rows.is_empty() {
            let head = [head, ["---"; N]].map(|row| row.map(str::to_owned));
            self.add(Vec::from_iter(head.iter().chain(&rows).map(line)).join("\n"));
        }
    }

    /// Overwrites the file in place, so that it keeps its owner.
    pub fn write(&self) {
        std::fs::write(workspace_root().join(&self.path), &self.text).expect(&self.path);
    }

    pub fn check(&self) -> Result<(), String> {
        let found = std::fs::read_to_string(workspace_root().join(&self.path)).unwrap_or_default();
        if found == self.text {
            return Ok(());
        }
        let same = found
            .lines()
            .zip(self.text.lines())
            .take_while(|(old, new)| old == new)
            .count();
        let expected = self.text.lines().nth(same).unwrap_or("the end of the file");
        Err(format!(
            "{} is stale: run `{REWRITE}`\n  expected in line {}: {expected}",
            self.path,
            same + 1
        ))
    }
}

/// Returns a code span, or nothing for an empty text.
pub fn code(text: impl AsRef<str>) -> String {
    match text.as_ref() {
        "" => String::new(),
        text => format!("`{text}`"),
    }
}

pub fn code_list(items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    Vec::from_iter(items.into_iter().map(code)).join(", ")
}

/// Returns plain text as one line of Markdown. Its code spans stay, and flags and URLs become code.
pub fn prose(text: &str) -> String {
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    let spans = line.split('`').enumerate().map(|(index, span)| match index % 2 {
        0 => Vec::from_iter(span.split(' ').map(escape)).join(" "),
        _ => code(span),
    });
    spans.collect()
}

/// Like [`prose`], with a final period.
pub fn sentence(text: &str) -> String {
    let line = prose(text);
    if line.is_empty() || line.ends_with(['.', ':', '…']) {
        line
    } else {
        line + "."
    }
}

fn escape(word: &str) -> String {
    if word.contains("://") || word.starts_with("--") {
        let bare = word.trim_end_matches(['.', ',', ';', ':', ')']);
        return code(bare) + &word[bare.len()..];
    }
    let mut escaped = String::new();
    for character in word.chars() {
        // An underscore within a word opens no emphasis.
        if "\\*<[]&~$".contains(character) || character == '_' && !escaped.ends_with(char::is_alphanumeric) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[test]
fn markup_in_a_cell_is_escaped() {
    let mut page = Page::new("missing", "Title", "nothing");
    page.table(["text"], [[prose("<a> *\n'_' pg_hba `<b|c>` --to.")]]);
    assert_eq!(
        page.text.lines().last(),
        Some(r"| \<a> \* '\_' pg_hba `<b\|c>` `--to`. |")
    );
    assert!(page.check().unwrap_err().contains(REWRITE));
}
