//! `quorate help`, `quorate completions` and `quorate man`: all generated from the `clap` definitions of the tools
//! (subcommands) and the table of configuration directives.

use std::fs;
use std::io;
use std::path::Path;

use clap::builder::PossibleValuesParser;
use clap::{Arg, Command, ValueHint};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::base::config::{VERSION, help};

use super::arguments::Arguments;
use super::options::{SuggestedValues, flag, option};
use super::outcome::Failure;
use super::output::write_stdout;
use super::{EntryPoint, TOOLS, Tool};

pub const HELP: Tool = Tool {
    name: "help",
    summary: "Print this help, or that of a tool",
    details: "Prints the help of the server, with every directive, or that of a tool.",
    define_arguments: |command| command.arg(tool_name_arg()),
    run: EntryPoint::Parsed(print_help),
};

pub const COMPLETIONS: Tool = Tool {
    name: "completions",
    summary: "Print a completion script for bash, zsh or fish",
    details: "Prints a script that completes tools, their options, and the server's directives.",
    define_arguments: |command| {
        let shell = Arg::new("SHELL").required(true).help("The shell");
        command.arg(shell.value_parser(["bash", "zsh", "fish"]))
    },
    run: EntryPoint::Parsed(print_completions),
};

pub const MAN: Tool = Tool {
    name: "man",
    summary: "Print a man page, or write all of them",
    details: "Prints the man page of the server, or that of a tool. To read it: quorate man | man -l -",
    define_arguments: |command| {
        let all = option("--dir", "DIRECTORY", "Write all pages into this directory");
        command.arg(tool_name_arg()).arg(all.conflicts_with("TOOL"))
    },
    run: EntryPoint::Parsed(print_man),
};

fn tool_name_arg() -> Arg {
    let names = PossibleValuesParser::new(TOOLS.iter().map(|tool| tool.name));
    Arg::new("TOOL").help("A tool").value_parser(names)
}

fn tool_from_arguments(arguments: &Arguments) -> Option<&'static Tool> {
    Tool::by_name(arguments.positional.first()?)
}

/// The output of `quorate --help`.
pub fn server_help() -> String {
    let line = |tool: &Tool| format!("  {:<16}{}\n", tool.name, tool.summary);
    help::help_text(&TOOLS.iter().map(line).collect::<String>())
}

/// The output of `quorate TOOL --help`.
pub fn tool_help(tool: &Tool) -> String {
    let mut command = tool.command().about(tool.details);
    command.render_help().to_string()
}

fn print_help(arguments: &Arguments) -> Result<(), Failure> {
    let text = tool_from_arguments(arguments).map_or_else(server_help, tool_help);
    write_stdout(text.as_bytes());
    Ok(())
}

/// Describes the server's command line for help and completion only. The `config` module does the actual parsing, by
/// Redis' rules.
fn server_command() -> Command {
    let flags = help::FLAGS.iter();
    let flags = flags.map(|(short, name, text)| flag(name, text).short(*short));
    Command::new("quorate")
        .about(help::SUMMARY)
        .long_about(help::NOTES)
        .override_usage(help::USAGE)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .subcommand_help_heading("TOOLS")
        .args(flags)
}

fn directive_arg(entry: &help::DirectiveHelp, text: &str) -> Arg {
    let option = option(&format!("--{}", entry.name), &entry.accepted_values, text);
    option.help_heading(entry.section)
}

fn print_completions(arguments: &Arguments) -> Result<(), Failure> {
    let completed = |entry: &help::DirectiveHelp| {
        let option = directive_arg(entry, entry.summary).value_name("VALUE");
        match &entry.choices[..] {
            [] if entry.is_path => option.value_hint(ValueHint::AnyPath),
            [] => option,
            choices => option.value_parser(SuggestedValues(choices.to_vec())),
        }
    };
    let directives: Vec<Arg> = help::all_directives().iter().map(completed).collect();
    let mut tools: Vec<&Tool> = TOOLS.iter().collect();
    // In the zsh script, the `case` arm of `check-config` must come last: `adapt_completions` makes it the catch-all.
    tools.sort_by_key(|tool| matches!(tool.run, EntryPoint::ServerArguments(_)));
    let tools = tools.into_iter().map(|tool| match tool.run {
        EntryPoint::Parsed(_) => tool.command(),
        EntryPoint::ServerArguments(_) => tool.command().args(&directives),
    });
    let mut command = server_command().args(&directives).subcommands(tools);
    let shell: Shell = arguments.positional[0].parse()?;
    // Generate into a buffer, because `clap_complete` panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "quorate", &mut script);
    write_stdout(adapt_completions(shell, &String::from_utf8_lossy(&script)).as_bytes());
    Ok(())
}

/// Adapts a generated script to the server's syntax: the first argument may be a configuration file instead of a tool,
/// and a directive takes no `=`.
fn adapt_completions(shell: Shell, script: &str) -> String {
    match shell {
        Shell::Zsh => script
            .replace("=[", "[")
            .replace(":: :_quorate_commands", ":: :{_quorate_commands; _files}")
            .replace("\n(check-config)\n", "\n(*)\n"),
        Shell::Fish => {
            let names: Vec<&str> = TOOLS.iter().map(|tool| tool.name).collect();
            let no_tool = format!("not __fish_seen_subcommand_from {}", names.join(" "));
            script
                .replace(
                    "__fish_quorate_needs_command\" -l",
                    &format!("{no_tool}\" -l"),
                )
                .replace(
                    "__fish_quorate_needs_command\" -f -a",
                    "__fish_quorate_needs_command\" -a",
                )
        }
        _ => script.into(),
    }
}

fn print_man(arguments: &Arguments) -> Result<(), Failure> {
    let Some(directory) = arguments.value("--dir") else {
        write_stdout(
            &render_man_page(tool_from_arguments(arguments)).map_err(|error| error.to_string())?,
        );
        return Ok(());
    };
    let write = |name: String, tool| {
        fs::create_dir_all(directory)?;
        fs::write(Path::new(directory).join(name), render_man_page(tool)?)
    };
    let written = write("quorate.1".into(), None).and_then(|()| {
        let mut tools = TOOLS.iter();
        tools.try_for_each(|tool| write(format!("quorate-{}.1", tool.name), Some(tool)))
    });
    Ok(written.map_err(|error| format!("{directory}: {error}"))?)
}

/// The man page of a tool, or of the server, in roff.
fn render_man_page(tool: Option<&Tool>) -> io::Result<Vec<u8>> {
    let command = match tool {
        Some(tool) => {
            let command = tool.command().long_about(tool.details);
            command.display_name(format!("quorate-{}", tool.name))
        }
        None => {
            let entries = help::all_directives();
            let directives = entries.iter().map(|entry| {
                let mark = if entry.is_runtime_settable { "* " } else { "" };
                directive_arg(entry, &format!("{mark}{}", entry.description))
            });
            let tools = TOOLS.iter().map(Tool::command);
            server_command().args(directives).subcommands(tools)
        }
    };
    let mut page = Vec::new();
    let man = Man::new(command).source(format!("quorate {VERSION}"));
    // Use roff's zero-width character as the date: an empty one would shift the other fields of the title line.
    man.date("\\&").render(&mut page)?;
    let page = String::from_utf8_lossy(&page).replace(".SH EXTRA", ".SH NOTES");
    Ok(page.into_bytes())
}
