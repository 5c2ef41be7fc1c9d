//! A parser for the help that clap prints.

use std::path::Path;
use std::process::Command;

use deployment::capture;

#[derive(Default)]
pub struct Help {
    /// Such as `quorumctl volume show`.
    pub command: String,
    pub about: String,
    pub usage: String,
    pub arguments: Vec<Entry>,
    pub flags: Vec<Entry>,
    pub subcommands: Vec<Help>,
    /// The examples and remarks after the flags.
    pub epilogue: String,
}

#[derive(PartialEq)]
pub struct Entry {
    /// Such as `-D, --pgdata <DIR>`.
    pub syntax: String,
    pub text: String,
}

impl Entry {
    /// Returns the text of a note such as `[env: TEXT]`.
    pub fn note(&self, name: &str) -> Option<&str> {
        Some(self.text.split_once(&format!("[{name}: "))?.1.split_once(']')?.0)
    }
}

/// Returns a command such as `quorumctl volume`, without the environment, whose values would appear in its help.
pub fn invocation(program: &Path, command: &str) -> Command {
    let mut invocation = Command::new(program);
    invocation.env_clear().args(command.split(' ').skip(1));
    invocation
}

impl Help {
    /// Runs a command and its subcommands with `flag`, which is `-h` or `--help`.
    pub fn read(program: &Path, command: &str, flag: &str) -> Help {
        let text = capture(invocation(program, command).arg(flag)).unwrap();
        let (about, rest) = text.split_once("Usage: ").expect("a usage line");
        let (usage, rest) = rest.split_once("\n\n").expect("a list of flags");
        let mut help = Help {
            command: command.to_owned(),
            about: about.to_owned(),
            usage: Vec::from_iter(usage.lines().map(str::trim)).join("\n"),
            ..Help::default()
        };
        let lines = Vec::from_iter(rest.lines());
        for section in lines.chunk_by(|_, next| next.is_empty() || next.starts_with(' ')) {
            let entries = entries(&section[1..]);
            match (section[0], entries.first()) {
                ("Arguments:", _) => help.arguments = entries,
                ("Commands:", _) => {
                    let names = entries
                        .iter()
                        .map(|entry| &entry.syntax)
                        .filter(|name| *name != "help");
                    help.subcommands
                        .extend(names.map(|name| Help::read(program, &format!("{command} {name}"), flag)));
                }
                (_, Some(first)) if first.syntax.starts_with('-') => help.flags.extend(entries),
                _ => help.epilogue += &(section.join("\n") + "\n"),
            }
        }
        help
    }

    /// Returns this command and all below it.
    pub fn tree(&self) -> Vec<&Help> {
        std::iter::once(self)
            .chain(self.subcommands.iter().flat_map(Help::tree))
            .collect()
    }
}

fn entries(lines: &[&str]) -> Vec<Entry> {
    const CONTINUATION: &str = "        ";
    let lines = Vec::from_iter(lines.iter().copied().filter(|line| !line.is_empty()));
    let entry = |lines: &[&str]| {
        let line = lines.join(" ");
        let (syntax, text) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
        Entry {
            syntax: syntax.to_owned(),
            text: Vec::from_iter(text.split_whitespace()).join(" "),
        }
    };
    lines
        .chunk_by(|_, next| next.starts_with(CONTINUATION))
        .map(entry)
        .collect()
}
