//! Files of credentials, as written for a shell, for systemd or for a provider's own tools.

use std::collections::BTreeMap;
use std::path::Path;

use ini::{Ini, ParseOption};

use crate::Invalid;

const DEFAULT_PROFILE: &str = "default";

/// Returns the names, in lower case, and the values of lines such as `export NAME="value" # comment`. Of several profiles, it
/// reads `[default]`. Backslashes and dollar signs have no meaning.
///
/// # Errors
/// A line is invalid, or the profile is ambiguous. The message quotes nothing of the text.
pub fn parse_credentials(text: &str) -> Result<Vec<(String, String)>, Invalid> {
    let (mut profiles, mut profile) = (BTreeMap::<_, Vec<_>>::new(), None);
    // Line by line, because the library lets a stray word or quote swallow the lines after it.
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        let invalid = || Invalid(format!("expected NAME=value in line {number}"));
        if line.starts_with('[') {
            let name = parse(line, false).and_then(|ini| ini.sections().flatten().next().map(str::to_owned));
            profile = Some(name.ok_or_else(invalid)?);
            profiles.entry(profile.clone()).or_default();
        } else if !line.is_empty() && !line.starts_with(['#', ';']) {
            let (name, written) = line.split_once('=').ok_or_else(invalid)?;
            let (["export", name] | [name]) = name.split_whitespace().collect::<Vec<_>>()[..] else {
                return Err(invalid());
            };
            let setting = (name.to_ascii_lowercase(), value(written.trim()));
            profiles.entry(profile.clone()).or_default().push(setting);
        }
    }
    let mut settings = profiles.remove(&None).unwrap_or_default();
    match profiles.remove(&Some(DEFAULT_PROFILE.to_owned())) {
        Some(default) => settings.extend(default),
        None if profiles.len() <= 1 => settings.extend(profiles.into_values().flatten()),
        None => return Err(Invalid("expected one profile, or one named [default]".into())),
    }
    Ok(settings)
}

fn parse(line: &str, enabled_quote: bool) -> Option<Ini> {
    let options = ParseOption {
        enabled_quote,
        enabled_escape: false,
        ..ParseOption::default()
    };
    Ini::load_from_str_opt(line, options).ok()
}

/// Removes a comment, and quotes that enclose the whole value. JSON and the path of an existing file stay as they are.
fn value(written: &str) -> String {
    if (written.starts_with('{') && written.ends_with('}'))
        || (written.starts_with('/') && Path::new(written).exists())
    {
        return written.to_owned();
    }
    let read = |enabled_quote| {
        let ini = parse(&format!("name={written}"), enabled_quote)?;
        ini.general_section().get("name").map(str::to_owned)
    };
    let is_enclosed = |value: &String| {
        ['"', '\'']
            .iter()
            .any(|quote| written.starts_with(&format!("{quote}{value}{quote}")))
    };
    read(true)
        .filter(is_enclosed)
        .or_else(|| read(false))
        .unwrap_or_else(|| written.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only_value(text: &str) -> String {
        let [(name, value)] = parse_credentials(text).unwrap().try_into().unwrap();
        assert_eq!(name, "key");
        value
    }

    #[test]
    fn special_characters_inside_a_value_stay() {
        for value in [
            "",
            "a=b:c",
            "#a;b",
            r"a\n$b\",
            "'a",
            "'a'b",
            "a b",
            r#"{"a": "b #\n"}"#,
        ] {
            assert_eq!(only_value(&format!("KEY = {value}\r\n")), value);
        }
    }

    #[test]
    fn quotes_protect_a_comment_sign() {
        assert_eq!(only_value("export\tKEY=\"a #b\"  # it's ours"), "a #b");
    }

    #[test]
    fn a_profile_is_never_guessed() {
        assert_eq!(only_value("[backup]\nkey=a"), "a");
        assert_eq!(only_value("[other]\nkey=b\n[default] # ours\nkey=a"), "a");
        assert!(parse_credentials("[one]\nkey=a\n[two]\nkey=b").is_err());
    }
}
