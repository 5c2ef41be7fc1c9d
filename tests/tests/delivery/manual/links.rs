//! The links between pages.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use deployment::{capture, workspace_root};

/// Returns a page without its blocks of code.
fn prose(page: &Path) -> String {
    fs::read_to_string(page)
        .unwrap()
        .split("```")
        .step_by(2)
        .collect()
}

fn has_anchor(page: &Path, anchor: &str) -> bool {
    prose(page)
        .lines()
        .filter(|line| line.starts_with('#'))
        .any(|line| {
            let heading = line
                .trim_start_matches('#')
                .trim()
                .to_lowercase()
                .replace(' ', "-");
            heading.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "") == anchor
        })
}

#[test]
fn every_link_has_its_target_and_every_page_can_be_reached_from_the_readme() {
    let root = workspace_root().canonicalize().unwrap();
    let (mut queue, mut reached, mut faults) = (vec![root.join("README.md")], BTreeSet::new(), Vec::new());
    while let Some(page) = queue.pop() {
        if page.extension().is_none_or(|extension| extension != "md") || !reached.insert(page.clone()) {
            continue;
        }
        let text: String = prose(&page).split('`').step_by(2).collect();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                page.clone()
            } else {
                page.with_file_name(file)
            };
            match target.canonicalize() {
                Ok(target) if anchor.is_empty() || has_anchor(&target, anchor) => queue.push(target),
                _ => faults.push(format!("{}: broken link {link}", page.display())),
            }
        }
    }
    let pages = capture(
        Command::new("find")
            .arg(root.join("docs"))
            .args(["-name", "*.md"]),
    )
    .unwrap();
    let orphans = pages
        .lines()
        .filter(|page| !reached.contains(&PathBuf::from(page)));
    faults.extend(orphans.map(|page| format!("{page}: no page links to it")));
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
