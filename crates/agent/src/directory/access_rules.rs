//! The rules that admit agent and replicas, in front of the user's. They are saved in the volume with the others, so they must be
//! harmless on a server that is run by hand: none of them is `trust`.

use pgdata::configuration::{AGENT_MAP, AGENT_MARK, COMPANION_ROLE, HBA, IDENT, REPLICATION_ROLE};

pub const DEFAULT_HBA: &str = "host all all all scram-sha-256\nhost replication all all scram-sha-256\n";
/// The number of lines that the agent puts before the user's in [`HBA`].
pub const OWN_HBA_LINES: usize = 3;

/// The two names under which the agent logs in.
pub struct Login<'a> {
    pub account: &'a str,
    pub superuser: &'a str,
}

impl Login<'_> {
    /// Returns the content of [`HBA`] or [`IDENT`] with the agent's rules, in place of any that it has.
    pub fn add_rules(&self, file: &str, text: &str) -> String {
        let (account, superuser) = (quoted(self.account), quoted(self.superuser));
        let own = match file {
            HBA => format!(
                "local all {superuser} peer map={AGENT_MAP} {AGENT_MARK}\n\
                 host replication {REPLICATION_ROLE} all scram-sha-256 {AGENT_MARK}\n\
                 host all {COMPANION_ROLE} all scram-sha-256 {AGENT_MARK}\n"
            ),
            _ => format!("{AGENT_MAP} {account} {superuser} {AGENT_MARK}\n"),
        };
        user_lines(text).fold(own, |all, line| all + line + "\n")
    }
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\"").replace(char::is_control, "?"))
}

fn user_lines(text: &str) -> impl Iterator<Item = &str> {
    text.trim_start_matches('\u{feff}')
        .lines()
        .filter(|line| !line.ends_with(AGENT_MARK))
}

/// Finds the mistakes that PostgreSQL's parser does not.
pub fn find_problem(file: &str, text: &str) -> Option<&'static str> {
    let rules = user_lines(text)
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let rules = Vec::from_iter(rules);
    let names_a_file = |rule: &&str| {
        rule.starts_with("include") || rule.split([' ', '\t', ',']).any(|word| word.starts_with('@'))
    };
    if text.contains('\0') {
        Some("expected text without zero bytes")
    } else if rules.iter().any(names_a_file) {
        Some("expected no references to other files (include, @name)")
    } else if rules.is_empty() && file != IDENT {
        Some("expected at least one rule")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_of_another_machine_are_replaced_and_the_users_stay_last() {
        let login = |account| Login {
            account,
            superuser: "a\"b",
        };
        for file in [HBA, IDENT] {
            let first = login("nobody").add_rules(file, "x y z\r\n");
            assert_eq!(
                login("postgres").add_rules(file, &first),
                login("postgres").add_rules(file, "x y z")
            );
            assert_eq!(
                first.lines().count() - 1,
                if file == HBA { OWN_HBA_LINES } else { 1 }
            );
            assert!(first.ends_with("\nx y z\n") && first.contains(r#" "a""b" "#));
        }
    }
}
