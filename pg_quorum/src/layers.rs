//! Checks the order of the layers by reading the sources, so it covers the code of all major versions. Comments may refer to
//! any layer.

use std::fs;
use std::path::{Path, PathBuf};

/// From the bottom to the top.
const LAYERS: [&str; 14] = [
    "os",
    "pg",
    "settings",
    "shared",
    "cache",
    "local",
    "configuration",
    "attach",
    "link",
    "reads",
    "workers",
    "forward",
    "sql_functions",
    "hooks",
];

fn files_in(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).unwrap();
    entries
        .flat_map(|entry| files_in(&entry.unwrap().path()))
        .collect()
}

/// The first name of each path at the start of `code`: `a` for `a::b`, and `a` and `d` for `{a::{b, c}, d}`.
fn first_names(code: &str) -> Vec<&str> {
    let mut starts = vec![0];
    let mut depth = 0;
    for (at, character) in code.char_indices() {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        match (depth, character) {
            (0, _) => break,
            (1, '{' | ',') => starts.push(at + 1),
            _ => {}
        }
    }
    let ends_name = |character: char| !character.is_alphanumeric() && character != '_';
    starts
        .into_iter()
        .filter_map(|at| code[at..].trim_start().split(ends_name).next())
        .collect()
}

#[test]
fn no_layer_imports_a_higher_one() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for path in files_in(&root) {
        let file = path.strip_prefix(&root).unwrap().to_str().unwrap();
        let module: Vec<_> = match file.strip_suffix(".rs") {
            None | Some("lib" | "layers") => continue,
            Some(stem) => stem.trim_end_matches("/mod").split('/').collect(),
        };
        let Some(level) = LAYERS.iter().position(|layer| *layer == module[0]) else {
            panic!("{file} is not in a layer");
        };
        let text = fs::read_to_string(&path).unwrap();
        let lines: Vec<_> = text.lines().filter_map(|line| line.split("//").next()).collect();
        let code = lines
            .join("\n")
            .replace(&"super::".repeat(module.len()), "crate::");
        for name in code.split("crate::").skip(1).flat_map(first_names) {
            assert!(
                !LAYERS[level + 1..].contains(&name),
                "{file} imports the higher layer `{name}`"
            );
        }
        assert!(level > 0 || !code.contains("pgrx"), "{file} imports pgrx");
    }
}
