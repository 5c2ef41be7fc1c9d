//! The page of the programs' commands and flags.

use super::page::{Page, code, code_list, prose, sentence};
use crate::interface::build::Build;
use crate::interface::command_lines::PROGRAMS;
use crate::interface::help::{Entry, Help};

pub fn commands(build: &Build) -> Page {
    let mut page = Page::new("commands", "Commands", "the programs' `--help`");
    let programs = PROGRAMS.map(|name| Help::read(&build.binaries.ours.join(name), name, "--help"));
    add_contents(&mut page, &programs);
    page.add("Every command takes `--help`, and every program `--version`. The exit status is 0 for success, 1 after a failure, and 2 for an invalid command line.");
    for program in &programs {
        add_command(&mut page, program, &[]);
    }
    page
}

fn add_contents(page: &mut Page, commands: &[Help]) {
    let rows = commands.iter().map(|Help { command, about, .. }| {
        [
            format!("[`{command}`](#{})", command.replace(' ', "-")),
            sentence(about.lines().next().unwrap_or_default()),
        ]
    });
    page.table(["command", "purpose"], rows);
}

fn add_command(page: &mut Page, help: &Help, inherited: &[&Entry]) {
    page.add(format!(
        "#{} {}",
        "#".repeat(help.command.split(' ').count()),
        help.command
    ));
    add_text(page, &help.about);
    page.add(format!("```text\n{}\n```", help.usage));
    add_contents(page, &help.subcommands);
    let (global, own): (Vec<_>, Vec<_>) = help
        .flags
        .iter()
        .filter(|flag| {
            !inherited.contains(flag) && !["-h, --help", "-V, --version"].contains(&flag.syntax.as_str())
        })
        .partition(|flag| {
            !help.subcommands.is_empty() && help.subcommands.iter().all(|below| below.flags.contains(flag))
        });
    let head = |first| [first, "description", "default", "environment"];
    page.table(head("argument"), help.arguments.iter().map(row));
    page.table(head("flag"), own.into_iter().map(row));
    if !global.is_empty() {
        page.add(format!(
            "These flags apply to `{}` and all of its commands:",
            help.command
        ));
        page.table(head("flag"), global.iter().copied().map(row));
    }
    add_text(page, &help.epilogue);
    for subcommand in &help.subcommands {
        add_command(page, subcommand, &[inherited, &global].concat());
    }
}

fn row(entry: &Entry) -> [String; 4] {
    let mut text = entry.text.clone();
    let [default, variable, values, alias] = ["default", "env", "possible values", "alias"].map(|name| {
        let note = entry.note(name).unwrap_or_default();
        text = text.replace(&format!("[{name}: {note}]"), "");
        note
    });
    let mut description = sentence(&text);
    for (label, list) in [("Values", values), ("Alias", alias)] {
        if !list.is_empty() {
            description += &format!(" {label}: {}.", code_list(list.split(", ")));
        }
    }
    [
        code(&entry.syntax),
        description,
        prose(default),
        code(variable.trim_end_matches('=')),
    ]
}

/// Adds paragraphs, in which indented lines are examples.
fn add_text(page: &mut Page, text: &str) {
    for paragraph in text.split("\n\n") {
        let lines = Vec::from_iter(paragraph.lines());
        for block in lines.chunk_by(|one, next| one.starts_with("  ") == next.starts_with("  ")) {
            match Option::<Vec<_>>::from_iter(block.iter().map(|line| line.strip_prefix("  "))) {
                Some(example) => page.add(format!("```text\n{}\n```", example.join("\n"))),
                None => page.add(sentence(&block.join(" "))),
            }
        }
    }
}
